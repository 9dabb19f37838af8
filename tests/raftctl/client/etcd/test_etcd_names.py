"""Calls to members of etcd that are known by a host name."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import grpc
import pytest

from raft_engine.common.net import lookups
from raftctl.client.etcd.channel import Channels
from raftctl.client.http_types import Tls
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from tests.certificates import Authority
from tests.names import dropping
from tests.polling import DEADLINE_S

pytestmark = pytest.mark.slow


class Member(grpc.GenericRpcHandler):
    def service(self, _details):
        return grpc.unary_unary_rpc_method_handler(lambda *_: b"reply")


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


def serve(stack, credentials=None) -> int:
    """Start a member at 127.0.0.1, and return its port."""
    server = grpc.server(stack.enter_context(ThreadPoolExecutor(1)), [Member()])
    port = server.add_secure_port("127.0.0.1:0", credentials) if credentials else server.add_insecure_port("127.0.0.1:0")
    server.start()
    stack.callback(lambda: server.stop(None).wait())
    return port


def channels_in(stack, **files) -> Channels:
    channels = Channels(tls=Tls(**files), login=None, deadline=Deadline(0.0), changes=UnconfirmedChanges())
    return stack.enter_context(closing(channels))


def status(channels, url) -> bytes:
    return channels.read(url, "Maintenance/Status", within_s=DEADLINE_S)


def test_addresses_of_both_families_are_tried(stack, resolver):
    port = serve(stack)
    resolver.answers["m1.test"] = ["::1", "127.0.0.2", "127.0.0.1"]
    with dropping("127.0.0.2", port):
        assert b"reply" == status(channels_in(stack), f"http://m1.test:{port}")


def test_a_changed_address_is_picked_up_after_a_failure(stack, resolver, monkeypatch):
    monkeypatch.setattr(lookups, "FRESH_S", DEADLINE_S)
    channels, url = channels_in(stack), f"http://m1.test:{serve(stack)}"
    resolver.answers["m1.test"] = ["127.0.0.2"]
    with pytest.raises(CtlError, match="refused"):
        status(channels, url)
    resolver.answers["m1.test"] = ["127.0.0.1"]
    assert b"reply" == status(channels, url)
    resolver.asked.clear()
    status(channels, url)
    assert not resolver.asked


def test_a_change_is_not_in_doubt_after_a_slow_look_up(stack, resolver, monkeypatch):
    monkeypatch.setattr(lookups, "FIRST_LOOKUP_S", 0.01)
    resolver.go_silent()
    with pytest.raises(CtlError, match=r"look-up of m1\.test is slow") as failed:
        channels_in(stack).change("http://m1.test:1", "Maintenance/Defragment", within_s=0.01)
    assert failed.value.code == "unreachable"


def test_the_certificate_must_name_the_host_and_not_its_address(stack, resolver, tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("m1", "m1.test", "127.0.0.1")
    port = serve(stack, grpc.ssl_server_credentials([(key.read_bytes(), cert.read_bytes())]))
    resolver.answers = {"m1.test": ["127.0.0.1"], "m2.test": ["127.0.0.1"]}
    channels = channels_in(stack, cacert=authority.file)
    assert b"reply" == status(channels, f"https://m1.test:{port}")
    assert b"reply" == status(channels, f"https://127.0.0.1:{port}")
    with pytest.raises(CtlError, match=r"m2\.test"):
        status(channels, f"https://m2.test:{port}")


def test_files_with_a_byte_order_mark_work_and_a_wrong_key_is_named(stack, tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("m1", "127.0.0.1")
    pair = [(key.read_bytes(), cert.read_bytes())]
    url = f"https://127.0.0.1:{serve(stack, grpc.ssl_server_credentials(pair, authority.file.read_bytes(), True))}"
    with pytest.raises(CtlError, match=r"other\.key"):
        status(channels_in(stack, cacert=authority.file, cert=cert, key=authority.issue("other")[1]), url)
    for path in (authority.file, cert, key):
        path.write_text(path.read_text("utf-8"), "utf-8-sig")
    assert status(channels_in(stack, cacert=authority.file, cert=cert, key=key), url) == b"reply"
