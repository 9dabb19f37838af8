"""Every command that would break a held lock is refused, unless the rule is overridden."""

from __future__ import annotations

import httpx
import msgspec
import pytest

from raft_engine.common.ttl_keys import TtlRecord, encode_record, record_key
from raftctl.actions.keys import key_requests
from raftctl.cluster.lock_holder import LockHolder
from tests.messages import advised, mentions
from tests.raftctl.backups import backup_of
from tests.raftctl.fake_cluster import problem, timeout_of

KEY = b"jobs/mail"
HELD = (msgspec.json.encode(LockHolder("ann@web1", 42, "x")), 5)
BREAKING = [
    "kv put jobs/mail v",
    "kv put jobs/mail v --ttl 14s",
    "kv put jobs/mail v --if-revision 5",
    "kv delete jobs/mail",
    "kv delete jobs/mail --if-revision 5",
    "kv delete --prefix jobs/ --yes --confirm demo",
    "kv import export --yes --confirm demo",
    "backup restore-keys backup --only jobs/mail --yes --confirm demo",
    "backup restore-keys other --prefix jobs/ --delete-newer --yes --confirm demo",
]


@pytest.fixture(autouse=True)
def lock(cluster, tmp_path, monkeypatch):
    record = encode_record(TtlRecord(KEY, 15_000, 0))
    cluster.keys |= {KEY: HELD, record_key(KEY): (record, 5), b"jobs/a": (b"v", 3)}
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 1)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "export").write_text('{"key": "jobs/mail", "value": "v"}\n')
    (tmp_path / "backup").write_bytes(backup_of({KEY: b"v"}))
    (tmp_path / "other").write_bytes(backup_of({b"jobs/a": b"v"}))


def names_holder(text):
    return mentions(" ".join(text.split()), "jobs/mail", "ann@web1", "pid 42")


@pytest.mark.slow
@pytest.mark.parametrize("line", BREAKING)
def test_the_command_is_refused_with_the_safe_way(cluster, raftctl, line):
    error = raftctl(f"{line} -o json", code=5).error
    assert (error["rule_ids"], names_holder(error["message"])) == (["held-locks"], True)
    is_single = line.startswith(("kv put jobs/mail", "kv delete jobs/mail"))
    assert advised(error) == [f"raftctl kv put jobs/mail stopped --ttl {'15s' if is_single else 'TTL'}"]
    assert cluster.mutations == []


@pytest.mark.parametrize("line", ["kv delete raftctl/ttl", f"kv put {record_key(KEY).decode()} v"])
def test_no_command_changes_what_lets_a_lock_expire(cluster, raftctl, line):
    assert "would not expire" in raftctl(f"{line} -o json", code=5).error["message"]
    assert cluster.mutations == []


@pytest.mark.slow
@pytest.mark.parametrize("line", BREAKING)
def test_a_dry_run_is_refused_too(raftctl, line):
    assert names_holder(raftctl(f"{line} --dry-run", code=5).err)


@pytest.mark.slow
@pytest.mark.parametrize("line", BREAKING)
def test_an_override_breaks_the_lock_and_names_its_holder(cluster, raftctl, line):
    assert names_holder(raftctl(f"{line} --override held-locks", code=0).err)
    assert cluster.keys.get(KEY) != HELD


@pytest.mark.slow
@pytest.mark.parametrize("override", ["", "--override held-locks"])
@pytest.mark.parametrize("line", BREAKING)
def test_a_permanent_copy_of_a_lock_is_not_held(cluster, raftctl, line, override):
    del cluster.keys[record_key(KEY)]
    assert "held-locks" not in raftctl(f"{line} {override}", code=0).err


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("kv put jobs/mail stopped --ttl 15s", 0),
        ("kv put jobs/mail stopped --ttl 1m", 0),
        ("kv put jobs/mail v --if-absent", 6),
        ("kv delete jobs/mail --if-revision 4", 6),
        ("kv delete --prefix jobs/a --yes --confirm demo", 0),
        ("kv import export --missing --yes --confirm demo", 0),
    ],
)
def test_a_safe_command_draws_no_warning(raftctl, line, code):
    assert "warning" not in raftctl(line, code=code).err


@pytest.mark.parametrize(("is_held", "code"), [(True, 5), (False, 0)])
def test_a_lagging_follower_that_forwards_the_write_is_not_believed(cluster, raftctl, monkeypatch, is_held, code):
    outdated = {} if is_held else dict(cluster.keys)
    if not is_held:
        cluster.keys.clear()
    answer = cluster._key_value

    def lag(request):
        with monkeypatch.context() as patch:
            if request.url.params.get("consistency") == "stale":
                patch.setattr(cluster, "keys", outdated)
            return answer(request)

    monkeypatch.setattr(cluster, "_key_value", lag)
    cluster.down[1] = httpx.ConnectError("[Errno 111] Connection refused")
    cluster.blocked.add(1)
    raftctl("kv put jobs/mail v", code=code)


def test_the_check_at_the_leader_waits_for_no_quorum(cluster, raftctl):
    reads = []
    cluster.hooks.append(lambda request: reads.append(request.url.params.get("consistency")))
    raftctl("kv put jobs/mail stopped --ttl 15s", code=0)
    assert set(reads) == {None, "stale"}


def test_a_check_that_fails_is_repeated_with_the_write(cluster, raftctl):
    cluster.answers("/v1/kv/jobs/mail", httpx.ReadError("reset"), problem(503, "overloaded"), method="GET")
    assert names_holder(raftctl("kv put jobs/mail v", code=5).err)


@pytest.mark.parametrize("timeout", ["0", "1s"])
@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("line", ["kv put jobs/mail v", "kv delete --prefix jobs/ --yes --confirm demo"])
def test_only_an_override_writes_without_the_check(cluster, raftctl, clock, monkeypatch, line, hangs, timeout):
    answer = cluster._key_value

    def fail_check(request):
        if request.method != "GET" or request.url.params.get("packed") in {"keys", "revisions"}:
            return answer(request)
        if hangs:
            clock.sleep(timeout_of(request))
            raise httpx.ReadTimeout("slow")
        return problem(403, "forbidden")

    monkeypatch.setattr(cluster, "_key_value", fail_check)
    assert raftctl(f"{line} --timeout {timeout}", code=None).code in {4, 5, 12}
    assert cluster.mutations == []
    raftctl(f"{line} --timeout {timeout} --override held-locks", code=0)
    assert cluster.keys.get(KEY) != HELD


@pytest.mark.parametrize("line", ["kv put jobs/mail v", "kv delete jobs/mail --if-revision 5"])
def test_the_write_keeps_all_its_time(cluster, raftctl, clock, line):
    def delay(request):
        if request.url.path.startswith("/v1/kv"):
            needed_s = 0.4 if request.method == "GET" else 0.95
            clock.sleep(min(needed_s, timeout_of(request)))
            if needed_s > timeout_of(request):
                raise httpx.ReadTimeout("slow")

    cluster.hooks.append(delay)
    del cluster.keys[record_key(KEY)]
    raftctl(f"{line} --timeout 1s", code=0)


def test_a_prefix_deletion_reads_no_permanent_value(cluster, raftctl):
    urls = []
    cluster.hooks.append(lambda request: urls.append(request.url))
    assert names_holder(raftctl("kv delete --prefix jobs/ --yes --confirm demo", code=5).err)
    lists = {(one.params["prefix"], one.params.get("expiry")) for one in urls if one.params.get("packed") == "rows"}
    assert lists - {("raftctl/ttl/", None)} == {("jobs/", "only")}
    assert "/v1/kv/jobs/a" not in {one.path for one in urls}
