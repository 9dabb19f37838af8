"""TCP: messages arrive once, in order, at the right incarnation of the right node. Problems with
one peer do not affect others.
"""

from __future__ import annotations

import asyncio
import socket

import pytest

from raft_engine.errors import TransportError
from raft_engine.transport import dialing, listener
from raft_engine.transport.codec import LENGTH, FrameReader, FrameWriter, without_entries
from raft_engine.transport.handshake import Identity, Refused, Welcome, decode_reply, encode_handshake
from raft_engine.transport.rollback_detection import Boots
from raft_engine.transport.tcp import TcpTransport
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.ids import Boot, Incarnation, PeerId, Term
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.messages import ReadIndexRequest, VoteRequest
from tests.messages import mentions
from tests.ports import free_ports
from tests.transport.peers import (
    CLUSTER,
    CLUSTER_ID,
    Recorder,
    address,
    answer,
    append_request,
    dial_raw,
    gone,
    peer,
    read_frame,
    request,
    rest_of,
    silent_port,
    silent_server,
)

ALICE, BOB, CAROL = peer(1), peer(2), peer(3)
HOUR_MS = 3_600_000


async def connect(dialer: tuple[TcpTransport, Recorder], target, listening_on: str) -> None:
    transport, events = dialer
    transport.set_peers({target: address(listening_on)})
    assert target == await events.connections.get()


@pytest.fixture
async def pair(start):
    """Alice, who is connected to Bob, her events, Bob, and his events."""
    alice, alice_events = await start(ALICE)
    bob, bob_events = await start(BOB)
    await connect((alice, alice_events), BOB, bob.listening_on)
    return alice, alice_events, bob, bob_events


def hello(me=ALICE, wanted=BOB, cluster: str = CLUSTER, cluster_id: str = CLUSTER_ID) -> bytes:
    return encode_handshake(Identity(cluster, lambda: cluster_id, me).hello(wanted))


def frame(message, sender=ALICE, receiver=BOB) -> bytes:
    return FrameWriter(sender, receiver).encode(message)


# --- messages ---


async def test_a_request_arrives_and_the_answer_comes_back_to_a_node_that_is_no_peer(pair):
    alice, alice_events, bob, bob_events = pair
    alice.send(BOB, request(7))
    assert (ALICE, request(7)) == await bob_events.messages.get()
    bob.send(ALICE, answer(7))
    assert (BOB, answer(7)) == await alice_events.messages.get()


@pytest.mark.slow
async def test_ten_thousand_requests_and_their_answers_come_in_order(start):
    alice, alice_events = await start(ALICE)
    bob, _ = await start(BOB, on_message=lambda sender, message: bob.send(sender, answer(message.request_id)))
    await connect((alice, alice_events), BOB, bob.listening_on)
    for number in range(10_000):
        alice.send(BOB, request(number))
    answers = [(await alice_events.messages.get())[1].request_id for _ in range(10_000)]
    assert list(range(10_000)) == answers
    assert (alice.dropped_count, bob.dropped_count) == (0, 0)


async def test_entries_arrive_as_the_records_they_are(pair):
    alice, _, _, bob_events = pair
    entries = [make_entry(1, 1, index, EntryKind.NORMAL, b"x" * index * 100) for index in range(1, 200)]
    alice.send_append(BOB, append_request(), entries)
    assert (ALICE, append_request(entries=tuple(entries))) == await bob_events.messages.get()


@pytest.mark.slow
async def test_an_entry_of_many_megabytes_comes_through(pair):
    alice, _, _, bob_events = pair
    entry = make_entry(1, 1, 1, EntryKind.NORMAL, bytes(20_000_000))
    alice.send_append(BOB, append_request(), [entry])
    alice.send(BOB, request(1))
    assert (ALICE, append_request(entries=(entry,))) == await bob_events.messages.get()
    assert (ALICE, request(1)) == await bob_events.messages.get()


async def test_frames_may_come_in_any_pieces(start):
    bob, bob_events = await start(BOB)
    reader, writer = await dial_raw(bob.listening_on)
    for byte in hello() + frame(request(1)) + frame(request(2)):
        writer.write(bytes([byte]))
        await writer.drain()
        await asyncio.sleep(0)
    assert [(ALICE, request(1)), (ALICE, request(2))] == [await bob_events.messages.get() for _ in range(2)]
    assert isinstance(decode_reply(await read_frame(reader)), Welcome)
    writer.close()


@pytest.mark.parametrize(("slow_frame_s", "heartbeats"), [(0, {append_request()}), (3600, set())])
async def test_only_a_slowly_arriving_entry_acts_as_a_heartbeat(start, monkeypatch, slow_frame_s, heartbeats):
    monkeypatch.setattr("raft_engine.transport.connection.SLOW_FRAME_S", slow_frame_s)
    bob, bob_events = await start(BOB)
    reader, writer = await dial_raw(bob.listening_on, hello())
    await read_frame(reader)
    whole = append_request(entries=(make_entry(1, 1, 1, EntryKind.NORMAL, bytes(1_000_000)),))  # needs several reads
    writer.write(frame(whole))
    earlier = set()
    while (message := (await bob_events.messages.get())[1]) != whole:
        earlier.add(message)
    assert heartbeats == earlier
    writer.close()


def test_only_the_whole_body_of_an_append_request_makes_a_heartbeat():
    heartbeat = frame(append_request())
    append = bytearray(frame(append_request(entries=(make_entry(1, 1, 1, EntryKind.NORMAL, b"data"),))))
    for cut in range(len(append)):
        assert (heartbeat if cut >= len(heartbeat) else None) == without_entries(append[:cut])
    assert without_entries(bytearray(frame(request(1)))) is None


async def test_what_cannot_be_sent_is_dropped_and_counted(start):
    alice, _ = await start(ALICE)
    alice.send(BOB, request(1))
    alice.send(BOB, answer(1))
    alice.send_append(BOB, append_request(), [])
    assert alice.dropped_count == 3


async def test_a_message_too_large_for_any_frame_is_dropped_and_the_connection_goes_on(pair, monkeypatch):
    alice, _, _, bob_events = pair
    monkeypatch.setattr("raft_engine.transport.codec.FRAME_BYTES_MAX", 500)
    alice.send_append(BOB, append_request(), [make_entry(1, 1, 1, EntryKind.NORMAL, bytes(1000))])
    alice.send(BOB, request(1))
    assert (ALICE, request(1)) == await bob_events.messages.get()
    assert alice.dropped_count == 1


# --- coming and going ---


async def test_a_refused_connection_is_reported_again_and_again(start):
    alice, events = await start(ALICE)
    closed, _ = await start(CAROL)
    await closed.close()
    alice.set_peers({BOB: address(closed.listening_on)})
    for _ in range(3):
        lost, reason = await events.losses.get()
        assert BOB == lost
        assert "cannot be reached" in reason


async def test_a_node_that_comes_back_is_reached_again(pair, start):
    alice, events, bob, _ = pair
    await bob.close()
    assert BOB == (await events.losses.get())[0]
    _, bob_events = await start(BOB, bob.listening_on)
    assert BOB == await events.connections.get()
    alice.send(BOB, request(1))
    assert (ALICE, request(1)) == await bob_events.messages.get()


async def bob_connects_after_a_failed_dial(start, backoff_min_ms):
    """Alice meets a stranger at Bob's address, and takes the longest delay. Return her events, and Bob."""
    alice, events = await start(ALICE, backoff_min_ms=backoff_min_ms, backoff_max_ms=HOUR_MS)
    stranger, _ = await start(CAROL)
    alice.set_peers({BOB: address(stranger.listening_on)})
    assert BOB == (await events.losses.get())[0]
    await stranger.close()
    bob, bob_events = await start(BOB, stranger.listening_on)
    await connect((bob, bob_events), ALICE, alice.listening_on)
    return events, bob


async def test_a_peer_that_connects_is_dialed_without_the_rest_of_the_backoff(start):
    events, _ = await bob_connects_after_a_failed_dial(start, backoff_min_ms=1)
    assert BOB == await events.connections.get()


async def test_a_peer_that_connects_does_not_end_the_shortest_backoff(start):
    events, bob = await bob_connects_after_a_failed_dial(start, backoff_min_ms=HOUR_MS)
    for number in range(200):  # far more turns of the loop than a handshake takes
        bob.send(ALICE, request(number))
        await events.messages.get()
    assert events.connections.empty()


async def test_a_node_with_another_incarnation_is_reported_and_gets_nothing(pair, start):
    alice, events, bob, _ = pair
    await bob.close()
    returned = peer(2, incarnation=1)
    _, returned_events = await start(returned, bob.listening_on)
    assert (BOB, returned.incarnation) == await events.replacements.get()
    alice.send(BOB, request(1))
    assert (BOB, returned.incarnation) == await events.replacements.get()  # asked again, slowly
    assert alice.dropped_count == 1
    assert returned_events.messages.empty()


async def test_two_incarnations_of_one_node_at_one_address_do_not_disturb_each_other(start):
    """A leader replacing an old incarnation by a new one dials both."""
    alice, events = await start(ALICE)
    bob, bob_events = await start(BOB)
    former = peer(2, incarnation=9)
    alice.set_peers({former: address(bob.listening_on), BOB: address(bob.listening_on)})
    assert BOB == await events.connections.get()
    for number in range(3):
        assert (former, BOB.incarnation) == await events.replacements.get()
        alice.send(BOB, request(number))
        assert (ALICE, request(number)) == await bob_events.messages.get()
        bob.send(ALICE, answer(number))
        assert (BOB, answer(number)) == await events.messages.get()
    assert events.losses.empty()


def run(*names: str) -> Boots:
    """A node that knows no peer yet and has been started under these names."""
    return Boots(lambda: tuple(Boot(len(names) - back, name) for back, name in enumerate(reversed(names))))


async def test_a_peer_that_was_started_again_is_taken(start):
    alice, events = await start(ALICE, boots=run("a"))
    for names in ("b1",), ("b1", "b2"):
        bob, bob_events = await start(BOB, "127.0.0.1:0", boots=run(*names))
        await connect((alice, events), BOB, bob.listening_on)
        await connect((bob, bob_events), ALICE, alice.listening_on)
        await bob.close()
    assert events.rollbacks.empty()


async def test_a_peer_that_runs_on_an_older_copy_is_reported_and_neither_heard_nor_sent_to(start):
    known = run("a")
    alice, events = await start(ALICE, boots=known)
    bob, _ = await start(BOB, boots=run("b1", "b2"))
    await connect((alice, events), BOB, bob.listening_on)
    await bob.close()
    mine = run("b1", "another b2")
    copy, copy_events = await start(BOB, bob.listening_on, boots=mine)
    assert (BOB, True) == ((rolled_back := await events.rollbacks.get())[0], "older copy" in rolled_back[1])
    copy.set_peers({ALICE: address(alice.listening_on)})
    _, reason = await copy_events.losses.get()
    assert "refuses n" in reason
    assert "older copy" in reason
    assert [ALICE] == list(mine.refused_by)
    alice.send(BOB, request(1))
    assert (1, True, True) == (alice.dropped_count, copy_events.messages.empty(), copy_events.connections.empty())


async def test_a_copy_elsewhere_with_later_starts_does_not_lock_the_member_out(start):
    """A start is learned only where the membership says that the member is."""
    alice, events = await start(ALICE, boots=run("a"))
    bob, bob_events = await start(BOB, boots=run("b1"))
    await connect((alice, events), BOB, bob.listening_on)
    copy, copy_events = await start(BOB, boots=run("b1", "b2", "b3"))
    copy.set_peers({ALICE: address(alice.listening_on)})
    assert mentions((await copy_events.losses.get())[1], "another process", "node 2")
    await connect((bob, bob_events), ALICE, alice.listening_on)
    bob.send(ALICE, request(1))
    assert (BOB, request(1)) == await events.messages.get()


async def test_a_node_that_is_excluded_itself_fences_no_other(start):
    """Its directory may be the older copy of the two."""
    known = run("a")
    known.is_muted = lambda: True
    known.learn_unless_stale(BOB, run("b1", "b2").mine)
    alice, _ = await start(ALICE, boots=known)
    mine = run("b1", "another b2")
    bob, events = await start(BOB, boots=mine)
    bob.set_peers({ALICE: address(alice.listening_on)})
    assert "older copy" in (await events.losses.get())[1]
    assert {} == mine.refused_by


async def test_a_late_message_of_a_replaced_process_is_no_rollback(start):
    known = run("a")
    alice, events = await start(ALICE, boots=known)
    bob, _ = await start(BOB, boots=run("b1"))
    known.learn_unless_stale(BOB, run("b1", "b2").mine)  # its successor was heard of first
    alice.set_peers({BOB: address(bob.listening_on)})
    assert "is refused: " in (await events.losses.get())[1]
    await bob.close()
    await start(BOB, bob.listening_on, boots=run("b1", "b2"))
    assert BOB == await events.connections.get()
    assert events.rollbacks.empty()


async def test_a_wiped_node_follows_a_start_that_it_cannot_verify_but_does_not_vote_for_it(start):
    """It may be a clone whose original is down: the log that would name the members is gone."""
    known, clone = run("a"), run("b1", "b2")
    alice, events = await start(ALICE, boots=known)
    (port,) = free_ports(1)
    await alice.introduce({BOB: f"127.0.0.1:{port}"}, 1.0)
    bob, bob_events = await start(BOB, boots=clone)
    await connect((bob, bob_events), ALICE, alice.listening_on)
    vote = VoteRequest(Term(9), BEFORE_LOG, pre_vote=False)
    bob.send(ALICE, vote)
    bob.send(ALICE, request(1))
    assert (BOB, request(1)) == await events.messages.get()
    known.learn_unless_stale(BOB, clone.mine)  # it answered at the member's address
    bob.send(ALICE, vote)
    assert (BOB, vote) == await events.messages.get()


async def test_a_wiped_node_verifies_a_start_where_it_reached_the_member_last(start):
    """It votes for it then: with two voters there would be no leader otherwise."""
    clone = run("b1", "b2")
    bob, bob_events = await start(BOB, boots=clone)
    known = Boots(lambda: run("a").mine, {BOB: Boot(1, "b1")}, addresses={BOB: bob.listening_on})
    alice, events = await start(ALICE, boots=known)
    await connect((bob, bob_events), ALICE, alice.listening_on)
    vote = VoteRequest(Term(9), BEFORE_LOG, pre_vote=False)
    bob.send(ALICE, vote)
    assert (BOB, vote) == await events.messages.get()


@pytest.mark.parametrize(
    ("other", "settings", "complaint"),
    [
        (CAROL, {}, "it is node 3, not node 2"),
        (BOB, {"cluster": "other"}, "belongs to cluster 'demo', not 'other'"),
        (BOB, {"cluster_id": "d" * 32}, "another cluster named 'demo'"),
        (peer(1, incarnation=5), {}, "node id 1 is this node's own"),
    ],
)
async def test_a_stranger_at_the_address_is_no_peer(start, other, settings, complaint):
    alice, events = await start(ALICE)
    stranger, _ = await start(other, **settings)
    alice.set_peers({BOB: address(stranger.listening_on)})
    for _ in range(2):
        lost, reason = await events.losses.get()
        assert BOB == lost
        assert complaint in reason
    assert events.connections.empty()


async def test_a_node_may_learn_its_cluster_id_while_it_listens(start):
    learned = ""
    alice, events = await start(ALICE, cluster_id="d" * 32)
    bob, _ = await start(BOB, cluster_id=lambda: learned)
    await connect((alice, events), BOB, bob.listening_on)
    learned = CLUSTER_ID
    alice.set_peers({})
    alice.set_peers({BOB: address(bob.listening_on)})
    assert "another cluster named 'demo'" in (await events.losses.get())[1]


async def test_a_peer_taken_away_is_neither_sent_to_nor_reported(start):
    alice, events = await start(ALICE)
    bob, _ = await start(BOB)
    carol, _ = await start(CAROL)
    await connect((alice, events), BOB, bob.listening_on)
    await connect((alice, events), CAROL, carol.listening_on)  # from now on the only one
    alice.send(BOB, request(1))
    await carol.close()
    assert CAROL == (await events.losses.get())[0]
    assert alice.dropped_count == 1


async def test_a_peer_taken_away_while_its_messages_are_handed_out_is_not_heard_any_more(start):
    alice, events = await start(ALICE, on_message=lambda _sender, _message: alice.set_peers({}))
    bob, bob_events = await start(BOB)
    await connect((alice, events), BOB, bob.listening_on)
    alice.send(BOB, request(1))
    await bob_events.messages.get()
    bob.send(ALICE, answer(1))
    bob.send(ALICE, answer(2))
    assert (BOB, answer(1)) == await events.messages.get()
    await alice.close()
    assert events.messages.empty()


async def test_a_changed_address_is_dialed_anew(start):
    alice, events = await start(ALICE)
    former, _ = await start(BOB)
    moved, moved_events = await start(BOB)
    await connect((alice, events), BOB, former.listening_on)
    await connect((alice, events), BOB, moved.listening_on)
    alice.send(BOB, request(1))
    assert (ALICE, request(1)) == await moved_events.messages.get()


async def test_a_node_does_not_dial_itself(start):
    alice, events = await start(ALICE)
    bob, _ = await start(BOB)
    alice.set_peers({ALICE: address(alice.listening_on), BOB: address(bob.listening_on)})
    assert BOB == await events.connections.get()
    assert (events.connections.empty(), events.losses.empty()) == (True, True)


async def test_an_earlier_incarnation_of_this_node_is_not_dialed(start):
    alice, _ = await start(ALICE)
    bob, _ = await start(BOB)
    earlier = PeerId(ALICE.node_id, Incarnation("e" * 32))
    alice.set_peers({BOB: address(bob.listening_on), earlier: address(alice.listening_on)})
    assert [BOB] == list(alice._links)


async def test_an_address_that_is_none_is_reported(start):
    alice, events = await start(ALICE)
    alice.set_peers({BOB: address("nonsense")})
    assert mentions((await events.losses.get())[1], "'nonsense'", "host:port")


async def test_a_host_that_takes_the_connection_but_says_nothing_is_given_up(start, monkeypatch):
    monkeypatch.setattr(dialing, "HELLO_TIMEOUT_S", 0.02)
    alice, events = await start(ALICE)
    with silent_port() as silent:
        alice.set_peers({BOB: address(silent)})
        assert "handshake within" in (await events.losses.get())[1]


async def test_a_taken_address_cannot_be_listened_on(start):
    alice, _ = await start(ALICE)
    with pytest.raises(TransportError) as refused:
        await start(BOB, alice.listening_on)
    assert f"cannot listen for peers on {alice.listening_on}: Address already in use" == str(refused.value)


async def test_after_close_nothing_is_reported_and_the_port_is_free(pair):
    alice, events, bob, _ = pair
    await alice.close()
    await bob.close()
    assert (events.losses.empty(), events.messages.empty()) == (True, True)
    with socket.socket() as taken:
        host, port = alice.listening_on.rsplit(":", 1)
        assert taken.connect_ex((host, int(port))) != 0


async def test_closing_twice_or_before_the_start_is_harmless(start):
    alice, _ = await start(ALICE)
    await alice.close()
    await alice.close()
    await TcpTransport(CLUSTER, "", BOB, "127.0.0.1:0").close()


# --- one peer's trouble ---


async def test_a_peer_that_does_not_read_is_cut_off_and_the_others_are_served(start):
    limit = 1024 * 1024
    alice, events = await start(ALICE, queue_bytes_max=limit)
    carol, carol_events = await start(CAROL)
    entry = make_entry(1, 1, 1, EntryKind.NORMAL, bytes(100_000))
    async with silent_server(encode_handshake(Identity(CLUSTER, lambda: CLUSTER_ID, BOB).welcome())) as slow:
        alice.set_peers({BOB: address(slow), CAROL: address(carol.listening_on)})
        assert {BOB, CAROL} == {await events.connections.get(), await events.connections.get()}
        sent = 0
        while events.losses.empty():
            alice.send_append(BOB, append_request(), [entry])
            alice.send(CAROL, request(sent))
            assert (ALICE, request(sent)) == await carol_events.messages.get()
            connection = alice._links[BOB][0].connection
            if connection is not None and connection.is_open:
                assert connection._outgoing_bytes + connection._transport.get_write_buffer_size() <= limit + 101_000
            sent += 1
        assert (BOB, "queue full: the peer is not reading its messages") == await events.losses.get()
        assert alice.dropped_count >= 1
        alice.set_peers({})
    assert carol_events.messages.empty()


async def test_an_exception_of_the_listener_is_logged_once_and_the_next_message_is_delivered(start, caplog):
    def choke(_sender, message):
        if message.request_id < 5:
            raise RuntimeError("choked")

    alice, alice_events = await start(ALICE)
    bob, bob_events = await start(BOB, on_message=choke)
    await connect((alice, alice_events), BOB, bob.listening_on)
    for number in range(6):
        alice.send(BOB, request(number))
    assert (ALICE, request(5)) == await bob_events.messages.get()
    assert [record.message for record in caplog.records if "choked" in record.message] == [
        "transport: handling a ReadIndexRequest failed (reported once): RuntimeError('choked')"
    ]


async def test_a_message_for_another_incarnation_is_refused_and_counted_and_the_next_one_delivered(start):
    bob, events = await start(BOB)
    _, writer = await dial_raw(
        bob.listening_on,
        hello(),
        frame(request(1), receiver=peer(2, incarnation=9)),
        frame(request(2), sender=peer(1, incarnation=9)),
        frame(request(3), sender=CAROL),
        frame(request(4)),
    )
    assert (ALICE, request(4)) == await events.messages.get()
    assert (bob.misaddressed_count, events.messages.empty()) == (3, True)
    writer.close()


DAMAGED = frame(ReadIndexRequest(1))[:-1] + b"\xff"


@pytest.mark.parametrize(
    "sent",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        LENGTH.pack(0),
        LENGTH.pack(0xFFFFFFFF),
        LENGTH.pack(64 * 1024 + 1),
        LENGTH.pack(12) + b"raftnull",
        LENGTH.pack(12) + b"wrongone",
        hello() + LENGTH.pack(0xFFFFFFFF),
        hello() + DAMAGED,
        hello() + hello(),
    ],
)
async def test_a_client_that_sends_something_else_is_disconnected_and_the_others_are_served(start, sent):
    alice, alice_events = await start(peer(4))
    bob, bob_events = await start(BOB)
    await connect((alice, alice_events), BOB, bob.listening_on)
    reader, writer = await dial_raw(bob.listening_on, sent)
    await rest_of(reader)
    writer.close()
    alice.send(BOB, request(1))
    assert (peer(4), request(1)) == await bob_events.messages.get()
    assert bob_events.messages.empty()


async def test_a_silent_client_is_disconnected(start, monkeypatch):
    monkeypatch.setattr(listener, "HELLO_TIMEOUT_S", 0.02)
    bob, _ = await start(BOB)
    reader, writer = await dial_raw(bob.listening_on)
    assert await rest_of(reader) == b""
    writer.close()


async def test_a_peer_that_dials_again_gets_its_answers_over_the_newer_connection(start):
    bob, events = await start(BOB)
    older_reader, older = await dial_raw(bob.listening_on, hello())
    await read_frame(older_reader)
    newer_reader, newer = await dial_raw(bob.listening_on, hello(), frame(request(1)))
    await read_frame(newer_reader)
    assert (ALICE, request(1)) == await events.messages.get()
    bob.send(ALICE, answer(1))
    assert answer(1) == FrameReader(BOB, ALICE).decode(await read_frame(newer_reader))
    assert await rest_of(older_reader) == b""
    older.close()
    newer.close()


async def test_a_foreign_dialer_gets_the_reason(start):
    bob, _ = await start(BOB)
    reader, writer = await dial_raw(bob.listening_on, hello(cluster="other"))
    reply = decode_reply(await read_frame(reader))
    assert isinstance(reply, Refused)
    assert mentions(reply.reason, "'other'", "'demo'")
    assert await reader.read() == b""
    writer.close()


async def test_nothing_that_a_refused_dialer_sent_is_decoded(start):
    bob, events = await start(BOB)
    reader, writer = await dial_raw(bob.listening_on, hello(cluster="other") + hello() + frame(request(1)))
    assert isinstance(decode_reply(await read_frame(reader)), Refused)
    assert await rest_of(reader) == b""
    assert events.messages.empty()
    writer.close()


async def test_too_many_connections_are_refused_until_some_have_gone(start, monkeypatch):
    monkeypatch.setattr(listener, "INBOUND_COUNT_MAX", 2)
    bob, _ = await start(BOB)
    welcomed = [await dial_raw(bob.listening_on, hello(peer(node_id))) for node_id in (4, 5)]
    for reader, _ in welcomed:
        await read_frame(reader)
    reader, writer = await dial_raw(bob.listening_on, hello(peer(6)))
    assert await rest_of(reader) == b""
    writer.close()
    for _, other in welcomed:
        other.close()
    alice, events = await start(ALICE)
    alice.set_peers({BOB: address(bob.listening_on)})
    assert BOB == await events.connections.get()


@pytest.mark.slow
async def test_silent_connections_keep_no_member_out(start):
    bob, _ = await start(BOB)
    strangers = [await dial_raw(bob.listening_on, b"") for _ in range(listener.INBOUND_COUNT_MAX + 10)]
    reader, writer = await dial_raw(bob.listening_on, hello(ALICE))
    assert isinstance(decode_reply(await read_frame(reader)), Welcome)
    assert b"" == await rest_of(strangers[0][0])
    assert len([one for one in bob._listener._open if not one.is_established]) <= listener.SILENT_OF_HOST_MAX
    for _, other in [(reader, writer), *strangers]:
        other.close()


@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_taken_while_the_transport_closes_is_closed_too(turns):
    alone = TcpTransport(CLUSTER, CLUSTER_ID, BOB, "127.0.0.1:0")
    await alone.start(Recorder())
    host, _, port = alone.listening_on.partition(":")
    with socket.create_connection((host, int(port)), timeout=30) as stranger:
        for _ in range(turns):
            await asyncio.sleep(0)
        await alone.close()
        assert await asyncio.to_thread(gone, stranger)
