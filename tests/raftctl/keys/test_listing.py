"""A listing is of one moment: `Listing` and the commands, against the endpoint of a node whose keys change between requests."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import sqlite3
import tracemalloc
from contextlib import closing

import msgspec
import pytest

from raft_engine.kv import recent, scan_revisions
from raft_engine.kv.commands import Delete, Put, encode_operations
from raft_engine.kv.expiry import encode_expiring_put, encode_renewal
from raft_engine.management.http.server import ManagementServer
from raft_engine.management.protocol.request_response import Reply
from raft_engine.management.routes import kv as routes
from raft_engine.management.routes.kv_table import CHANGES_QUERY
from raftctl import __version__
from raftctl.actions.keys import key_requests
from raftctl.cluster.models import KeyChange, KeyPage
from raftctl.errors import CtlError
from raftctl.keys import AsyncKeys, Keys, Unavailable
from raftctl.keys.spool import Spool
from tests.management.fakes import FakeNode
from tests.polling import DEADLINE_S
from tests.raftctl.backups import backup_of

NAMES = [b"k/%02d" % number for number in range(24)]


class Node:
    """A node's endpoint and store. `states` has the value, the revision and the ttl of each key, for each revision."""

    def __init__(self) -> None:
        self.fake = FakeNode()
        self.fake.version = __version__
        self.url = ""
        self.paths: list[str] = []
        self.before_request = lambda: None
        self.keys: dict[bytes, tuple[bytes, int, int | None]] = {}
        self.states = {self.fake.store.last_applied.index: {}}

    def _apply(self, data: bytes) -> int:
        return self.fake.raft.apply(data).log_id.index

    def write(self, batch: dict[bytes, bytes | None]) -> None:
        revision = self._apply(encode_operations([Delete(k) if v is None else Put(k, v) for k, v in batch.items()]))
        self.keys = {key: item for key, item in self.keys.items() if key not in batch}
        self.keys |= {key: (value, revision, None) for key, value in batch.items() if value is not None}
        self.states[revision] = dict(self.keys)

    def put_expiring(self, key: bytes) -> None:
        revision = self._apply(encode_expiring_put(key, b"brief", 60_000))
        self.keys[key] = (b"brief", revision, 60_000)
        self.states[revision] = dict(self.keys)

    def renew(self, key: bytes) -> None:
        value, revision, _ttl_ms = self.keys[key]
        self.keys[key] = (value, revision, 90_000)
        self.states[self._apply(encode_renewal(key, revision, 90_000))] = dict(self.keys)

    def churn(self, seed: int, *, renews: bool = True) -> None:
        chance = random.Random(seed)

        def change() -> None:
            self.write({key: chance.choice([None, b"", chance.randbytes(2)]) for key in chance.sample(NAMES, 3)})
            self.put_expiring(chance.choice(NAMES))
            if renews:
                self.renew(chance.choice(sorted(self.keys)))

        self.before_request = change

    def after_first_page(self, change) -> None:
        self.before_request = lambda: self.paths.count("/v1/kv") == 2 and self.paths[-1] == "/v1/kv" and change()

    def rows_at(self, revision: int) -> list[tuple[bytes, bytes, int, int | None]]:
        return [(key, *item) for key, item in sorted(self.states[revision].items())]


@pytest.fixture
async def node(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr("raftctl.keys.store.PAGE_KEYS", 5)
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 5)
    monkeypatch.setattr("raftctl.keys.listing._CHANGED_BYTES_MAX", 200)
    monkeypatch.setattr("raftctl.keys.listing._REREAD_KEYS", 2)
    node = Node()
    node.write(dict.fromkeys(NAMES, b"old"))

    def disturbed(handle):
        async def handle_later(self, scope, *others):
            node.paths.append(scope["path"])
            node.before_request()
            return await handle(self, scope, *others)

        return handle_later

    for name in ("_list", "_follow"):
        monkeypatch.setattr(routes.KeyValueRoutes, name, disturbed(getattr(routes.KeyValueRoutes, name)))
    server = ManagementServer(node.fake)
    node.url = f"http://127.0.0.1:{await server.start('127.0.0.1', 0)}"
    yield node
    await server.stop()


@pytest.fixture
def ctl(node, raftctl):
    async def run(line: str, code: int = 0):
        return await asyncio.to_thread(raftctl, f"{line} -e {node.url} --timeout {DEADLINE_S}", code=code)

    return run


@pytest.fixture
def without_ttls_in_changes(monkeypatch):
    """The node refuses the parameter, as 0.9.0 does."""
    monkeypatch.setattr(routes, "CHANGES_QUERY", tuple(name for name in CHANGES_QUERY if name != "renewals"))
    monkeypatch.setattr("raft_engine.management.routes.encoded_changes.record_of", lambda _key, _value: None)


def rows_in(data) -> list[tuple[bytes, bytes, int, int | None]]:
    def value_of(item) -> bytes:
        return msgspec.convert(item["value_base64"], bytes)

    return [(item["key"].encode(), value_of(item), item["revision"], item.get("ttl_ms")) for item in data["items"]]


def exported(file) -> list[bytes]:
    return [json.loads(line)["key"].encode() for line in file.read_text().splitlines()]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", [Keys, AsyncKeys])
async def test_the_client_lists_one_revision(node, kind, seed):
    node.churn(seed)
    listing = kind(node.url, timeout_s=DEADLINE_S).list("k/")
    items = await asyncio.to_thread(list, listing) if kind is Keys else [item async for item in listing]
    assert [row[:3] for row in node.rows_at(listing.revision)] == [(i.key.encode(), i.value, i.revision) for i in items]


async def test_one_page_is_one_request_also_beside_a_writer(node, monkeypatch):
    monkeypatch.setattr("raftctl.keys.store.PAGE_KEYS", 100)
    monkeypatch.delattr(sqlite3, "connect")
    node.churn(0)
    listing = AsyncKeys(node.url, timeout_s=DEADLINE_S).list("k/")
    assert [item.key.encode() async for item in listing] == sorted(node.keys)
    assert (["/v1/kv"], max(node.states)) == (node.paths, listing.revision)


@pytest.mark.parametrize("first_key", [b"a", b"z"])
async def test_one_page_of_all_keys_is_one_request_although_writes_come_between_scans(node, ctl, monkeypatch, first_key):
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 20_000)
    node.write(dict.fromkeys(NAMES) | dict.fromkeys([first_key, b"z1", b"z2", b"z3", b"raftctl/history/1"], b""))
    revisions = itertools.count(max(node.states))
    note = scan_revisions.note
    monkeypatch.setattr(scan_revisions, "note", lambda _revision: note(next(revisions)))
    assert [first_key.decode(), "z1", "z2", "z3"] == (await ctl("kv list -o name")).out.split()
    assert ["/v1/kv"] == node.paths


async def test_a_limited_list_of_all_keys_is_one_request_although_writes_come_between_scans(node, ctl, monkeypatch):
    revisions = itertools.count(max(node.states))
    note = scan_revisions.note
    monkeypatch.setattr(scan_revisions, "note", lambda _revision: note(next(revisions)))
    await ctl("kv list --limit 2 -o name")
    assert ["/v1/kv"] == node.paths


async def test_a_restore_during_a_listing_is_no_error_of_the_settings(node):
    keys = AsyncKeys(node.url, timeout_s=DEADLINE_S)
    read_page = keys._store.page

    async def read_and_restore(*arguments):
        page = await read_page(*arguments)
        node.fake.cluster_id = "restored"
        return page

    keys._store.page = read_and_restore
    with pytest.raises(Unavailable):
        await anext(keys.list("k/"))


@pytest.mark.parametrize("has_sizes", [True, False])
@pytest.mark.parametrize("seed", range(2))
async def test_the_usage_is_of_the_revision_that_it_names(node, ctl, monkeypatch, seed, has_sizes):
    if not has_sizes:
        monkeypatch.setattr(routes, "PACKED", (b"rows", b"usage"))
    node.churn(seed)
    data = (await ctl("kv usage k/ -o json")).data
    sizes = [len(row[0] + row[1]) for row in node.rows_at(data["revision"])]
    assert (len(sizes), sum(sizes)) == (data["keys"], data["size_bytes"])


async def test_a_stale_usage_says_that_it_is_not_of_one_moment(node, ctl):
    node.churn(0)
    document = (await ctl("kv usage --consistency stale -o json")).document
    assert (None, 1, {"/v1/kv"}) == (document["data"]["revision"], len(document["warnings"]), set(node.paths))


def file_with(tmp_path, keys):
    (tmp_path / "file").write_text("".join(json.dumps({"key": key.decode(), "value": "saved"}) + "\n" for key in keys))
    return tmp_path / "file"


@pytest.mark.parametrize("keys", [NAMES, NAMES[::7], [b"a", *NAMES[3:9], b"k/2", NAMES[-1], b"z"]])
@pytest.mark.parametrize("seed", range(2))
async def test_the_plan_of_an_import_has_the_keys_of_its_revision(node, ctl, tmp_path, seed, keys):
    node.churn(seed)
    data = (await ctl(f"kv import {file_with(tmp_path, keys)} --dry-run -o json")).data
    assert [key for key in keys if key in node.states[data["revision"]]] == [key.encode() for key in data["keys"]]


async def test_an_import_skips_the_keys_between_its_own(node, ctl, tmp_path):
    await ctl(f"kv import {file_with(tmp_path, [NAMES[1], NAMES[16]])} --dry-run")
    assert ["/v1/kv"] * 2 == node.paths


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("words", "limit"), [("", None), ("k/", None), ("--limit 9", 9), ("k/ --limit 2", 2)])
async def test_a_list_is_of_the_revision_that_it_names(node, ctl, seed, words, limit):
    node.churn(seed)
    data = (await ctl(f"kv list {words} -o json")).data
    assert (node.rows_at(data["revision"])[:limit], limit is None) == (rows_in(data), data["complete"])


async def test_a_limit_is_filled_after_deletions(node, ctl):
    node.after_first_page(lambda: node.write(dict.fromkeys(NAMES[:5])))
    assert NAMES[5:12] == (await ctl("kv list k/ --limit 7 -o name")).out.encode().split()


async def test_a_count_without_the_keys_of_raftctl_is_of_one_revision(node, ctl):
    node.churn(0)
    data = (await ctl("kv list --count -o json")).data
    assert len(node.states[data["revision"]]) == data["count"]


async def test_a_list_of_expiring_keys_follows_their_ttls(node, ctl):
    for key in NAMES[:12]:
        node.put_expiring(key)
    node.write({b"k/01": b"permanent for now"})

    def change():
        node.write({b"k/00": b"permanent"})
        node.renew(b"k/01")
        node.renew(b"k/02")
        node.put_expiring(b"k/")

    node.after_first_page(change)
    data = (await ctl("kv list --expiring -o json")).data
    assert [row for row in node.rows_at(data["revision"]) if row[3]] == rows_in(data)
    assert b"k/01" in [row[0] for row in rows_in(data)]


@pytest.mark.parametrize("seed", range(3))
async def test_several_keys_are_read_at_one_revision(node, ctl, seed):
    node.churn(seed)
    data = (await ctl(f"kv get {b' '.join(NAMES[:12]).decode()} absent -o json", code=13)).data
    assert [row for row in node.rows_at(data["revision"]) if row[0] in NAMES[:12]] == rows_in(data)


async def test_several_keys_show_no_part_of_a_batch_if_pages_name_no_exact_revision(node, ctl, monkeypatch):
    packed_page = routes.packed_page

    def page_of_older_node(store, content, prefix, *others, **options):
        applied = store.last_applied.index
        if prefix == NAMES[1]:
            node.write(dict.fromkeys(NAMES[:2]))
        body = msgspec.msgpack.decode(packed_page(store, content, prefix, *others, **options).body)
        return Reply(200, msgspec.msgpack.encode(body | {"applied": applied, "exact": None}), b"application/vnd.msgpack")

    monkeypatch.setattr(routes, "packed_page", page_of_older_node)
    assert [] == (await ctl("kv get k/00 k/01 -o json", code=13)).data["items"]


@pytest.mark.parametrize("seed", range(3))
async def test_an_export_has_the_permanent_keys_of_its_revision(node, ctl, tmp_path, seed):
    node.churn(seed)
    data = (await ctl(f"kv export --to {tmp_path / 'file'} -o json")).data
    assert [row[0] for row in node.rows_at(data["revision"]) if row[3] is None] == exported(tmp_path / "file")


async def test_the_plan_of_a_deletion_has_the_keys_of_its_revision(node, ctl):
    node.churn(0)
    data = (await ctl("kv delete --prefix k/ --dry-run -o json")).data
    assert sorted(node.states[data["revision"]]) == [key.encode() for key in data["keys"]]


@pytest.mark.parametrize("selection", ["--prefix k/", " ".join(f"--only {name.decode()}" for name in NAMES)])
async def test_the_plan_of_a_restore_has_the_keys_of_its_revision(node, ctl, tmp_path, selection):
    (tmp_path / "backup").write_bytes(backup_of(dict.fromkeys(NAMES, b"saved"), cluster=node.fake.cluster))
    node.churn(0)
    data = (await ctl(f"backup restore-keys {tmp_path / 'backup'} {selection} --dry-run -o json")).data
    assert sorted(node.states[data["revision"]]) == [key.encode() for key in data["keys"]["replaced"]["names"]]


async def test_the_ttls_are_read_if_the_changes_have_none(node, ctl, tmp_path, without_ttls_in_changes):
    def change():
        node.put_expiring(b"k/00")
        node.write({b"k/01": b"new", b"k/02": b"brief"})

    def change_again():
        if len(node.paths) > 2 and node.paths.count("/v1/kv") == 7 and b"k/02" in node.keys:  # at the first read of a ttl
            node.write({b"k/02": None, b"k/moved": b"brief"})

    node.before_request = lambda: change() if node.paths == ["/v1/kv"] * 3 else change_again()
    await ctl(f"kv export k/ --to {tmp_path / 'file'}")
    assert [NAMES[1], *NAMES[3:], b"k/moved"] == exported(tmp_path / "file")


@pytest.fixture
def forgetful(node, monkeypatch):
    """The node keeps only its last change."""
    monkeypatch.setattr(recent, "PART_BYTES", 1)
    monkeypatch.setattr(recent, "WINDOW_BYTES", 1)
    monkeypatch.setattr("raftctl.keys.retries.BALANCER_TRIES", 1)
    node.churn(0)


async def test_without_the_changes_nothing_is_exported(forgetful, ctl, tmp_path):
    assert "" == (await ctl("kv export", code=6)).out
    await ctl(f"kv export --to {tmp_path / 'file'}", code=6)
    assert [] == list(tmp_path.glob("*file*"))


async def test_without_the_changes_the_client_yields_nothing(forgetful, node):
    with pytest.raises(Unavailable):
        await anext(AsyncKeys(node.url, timeout_s=DEADLINE_S).list())


async def test_a_stale_list_needs_no_changes_and_names_no_revision(node, ctl):
    document = (await ctl("kv list k/ --consistency stale -o json")).document
    assert (24, None, 1) == (len(document["data"]["items"]), document["data"]["revision"], len(document["warnings"]))
    assert "one moment" in (await ctl("kv list k/ --consistency stale -o name")).err
    assert {"/v1/kv"} == set(node.paths)


def test_the_spool_keeps_neither_pages_nor_changes_in_memory():
    with closing(Spool()) as spool:
        tracemalloc.start()
        try:
            for number in range(40):
                spool.add_page(KeyPage([(b"k", bytes(2**18), 1)]))
                spool.add_changes([KeyChange("put", str(number), 2, bytes(2**18))], are_ttls_known=True)
            assert (40, 40) == (sum(1 for _ in spool.pages()), sum(1 for _ in spool.changes(b"", None)))
            assert tracemalloc.get_traced_memory()[1] < 4 * 2**20
        finally:
            tracemalloc.stop()


def test_a_full_temporary_directory_is_an_error():
    with closing(Spool()) as spool:
        spool._database.execute("PRAGMA max_page_count = 10")
        spool.add_page(KeyPage())
        with pytest.raises(CtlError) as raised:
            spool.add_page(KeyPage([(b"k", bytes(2**18), 1)]))
    assert "target_failed" == raised.value.code
