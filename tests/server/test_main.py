"""The output and exit codes of raft-engine: raft_engine/__main__.py, node.py, lifecycle/member.py."""

from __future__ import annotations

import asyncio
import gc
import os
import shutil
import signal
import socket
import sys
import threading
import weakref
from pathlib import Path
from subprocess import PIPE

import httpx
import pytest

import raft_engine
from raft_engine.__main__ import main
from raft_engine.errors import InitializeError
from raft_engine.lifecycle.kind_guard import write_kind_mark
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.server.settings_file import SettingsFile
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.identity import DirectoryGoneError
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.metrics import ServerState
from tests.messages import mentions
from tests.polling import until
from tests.server.node_files import Files, running
from tests.tokens import hash_token

pytestmark = pytest.mark.slow


@pytest.fixture
def files(tmp_path) -> Files:
    return Files(tmp_path)


@pytest.fixture
async def client(files):
    async with httpx.AsyncClient(base_url=files.addresses[1].management, timeout=60) as made:
        yield made


async def lead(node: Node, files: Files) -> None:
    await node.member.forming.init(files.addresses)
    await node.raft.wait().state(ServerState.LEADER)


async def restart(node: Node) -> None:
    await node.stop_raft()
    await node.start_raft()


def after(log_id: LogId) -> LogId:
    """A barrier as the others make it when this node has stopped: behind everything that it
    holds.
    """
    return LogId(log_id.term, log_id.node_id, LogIndex(log_id.index + 1))


async def until_started(*nodes: Node) -> None:
    async with asyncio.timeout(120):
        for node in nodes:
            await node.member.forming.settled()
            await node.raft.wait().leader()


# -- a node in this process ------------------------------------------------------------------------


@pytest.mark.full
async def test_stopped_engines_leave_no_garbage_for_the_collector(tmp_path, monkeypatch):
    monkeypatch.setattr("raft_engine.server.outages._INTERVAL_S", 0.001)  # so that this watch has seen each engine
    files = Files(tmp_path, bootstrap=True)
    async with running(files, 1) as (node,):
        gc.collect()
        gc.freeze()  # as `serve` does once it runs
        gc.disable()
        try:
            for _ in range(3):
                await until_started(node)
                stopped = [weakref.ref(node.raft), weakref.ref(node.store)]
                await restart(node)
                await until(lambda stopped=stopped: not any(reference() for reference in stopped))  # a thread may still end
        finally:
            gc.enable()
            gc.unfreeze()


async def test_a_release_whose_link_was_turned_begins_no_new_cluster(tmp_path):
    """The data is in the release before: neither [bootstrap] nor init makes an empty cluster of the
    node.
    """
    tmp_path = tmp_path.resolve()
    for release in "12":
        (tmp_path / release).mkdir()
    (tmp_path / "current").symlink_to("1")
    files = Files(tmp_path / "current", bootstrap=True)
    async with running(files, 1) as (node,):
        await until_started(node)
        incarnation = node.incarnation
    shutil.copy(files.path(1), tmp_path / "2")
    (tmp_path / "current").unlink()
    (tmp_path / "current").symlink_to("2")
    async with running(files, 1) as (node,):
        await node.member.forming.settled()
        assert node.member.bootstrap_state is BootstrapState.BLANK
        (alarm,) = node.alarms
        assert alarm.code == "data_elsewhere"
        assert f"{tmp_path}/1/data/n1 holds" in alarm.detail
        assert "the link or the mount" in alarm.hint
        with pytest.raises(InitializeError, match="holds data"):
            await node.member.forming.init(files.addresses)
    (tmp_path / "1" / "data").rename(tmp_path / "2" / "data-1")
    shutil.rmtree(tmp_path / "2" / "data")
    (tmp_path / "2" / "data-1").rename(tmp_path / "2" / "data")
    async with running(files, 1) as (node,):
        await until_started(node)
        assert node.incarnation == incarnation


async def test_init_makes_a_blank_node_lead_and_a_restart_finds_what_was_written(files, client):
    async with running(files, 1) as (node,):
        assert node.member.bootstrap_state is BootstrapState.BLANK
        await lead(node, files)
        assert (await client.put("/v1/kv/color", content=b"blue")).status_code == 200
    async with running(files, 1) as (node,):
        await node.raft.wait().state(ServerState.LEADER)
        assert (await client.get("/v1/kv/color")).content == b"blue"
        assert node.boot_count == 2


async def test_three_nodes_with_a_bootstrap_section_become_a_cluster(tmp_path):
    files = Files(tmp_path, 3, bootstrap=True)
    async with running(files, 3, 2, 1) as nodes:
        await until_started(*nodes)
        assert len({node.cluster_id for node in nodes}) == 1
        assert {node.raft.metrics().leader for node in nodes} <= {1, 2, 3}


async def test_a_wiped_node_with_its_old_file_waits_mute_and_says_so(tmp_path):
    files = Files(tmp_path, 3, bootstrap=True)
    async with running(files, 1, 2, 3) as nodes:
        await until_started(*nodes)
    for node_id in (1, 3):
        files.directory(node_id).rename(tmp_path / f"lost{node_id}")
        async with running(files, 2, node_id) as (_, blank):
            async with asyncio.timeout(120):
                while not blank.alarms:  # noqa: ASYNC110 (an alarm sends no event)
                    await asyncio.sleep(0.01)
            assert [alarm.code for alarm in blank.alarms] == ["not_admitted"]
            assert [alarm.hint for alarm in blank.alarms] == [f"raftctl rejoin-node {node_id}"]
            assert blank.member.bootstrap_state is BootstrapState.BLANK
            assert blank.raft.metrics().term == 0
        (tmp_path / f"lost{node_id}").rename(tmp_path / f"unused{node_id}")


async def test_a_stopped_engine_can_be_wiped_and_comes_back_recovering(files):
    async with running(files, 1) as (node,):
        await lead(node, files)
        barrier = after((await node.raft.barrier()).log_id)
        incarnation, store = node.incarnation, node.store
        await node.stop_raft()
        assert node.raft is None
        assert node.member.last_metrics.state is ServerState.SHUTDOWN
        retired = await node.member.wipe(barrier, "for a test")
        assert (files.directory(1) / retired / "log").is_dir()
        assert (node.member.last_metrics.recovery.until, node.member.last_metrics.last_log) == (barrier, BEFORE_LOG)
        later = after(barrier)
        assert await node.member.wipe(later, "again") == retired, "nothing came in between: it is the same wipe"
        await node.member.wipe(barrier, "with the barrier of before")
        assert node.member.last_metrics.recovery.until == later, "what it waits for, not what was asked for"
        await node.start_raft()
        assert node.raft.metrics().recovery.until == later
        assert node.incarnation == incarnation
        assert node.store is not store
        assert node.raft.metrics().last_log.index == 0


async def test_a_wipe_that_is_taken_back_leaves_what_was_written(files, client):
    async with running(files, 1) as (node,):
        await lead(node, files)
        await client.put("/v1/kv/color", content=b"blue")
        barrier = after((await node.raft.barrier()).log_id)
        assert node.member.engine_starts == 2, "blank, then initialised"
        await node.stop_raft()
        retired = await node.member.wipe(barrier, "for a test")
        await node.member.restore(retired)
        await node.start_raft()
        await node.raft.wait().state(ServerState.LEADER)
        assert (node.member.engine_starts, node.raft.metrics().recovery) == (3, None)
        assert (await client.get("/v1/kv/color")).content == b"blue"


async def test_the_program_wipes_only_the_boot_that_was_stopped_and_takes_it_back(files, capsys):
    async with running(files, 1) as (node,):
        await lead(node, files)
        barrier = after((await node.raft.barrier()).log_id)
        boot = node.boot_count
    named = ["--config", str(files.path(1)), "--recover-until", str(barrier)]
    assert main(["wipe", *named, "--expect-boot", str(boot - 1)]) == 6
    assert "ran since" in capsys.readouterr().err
    assert main(["wipe", *named, "--expect-boot", str(boot)]) == 0
    retired = Path(capsys.readouterr().out.strip())
    assert main(["wipe", *named, "--expect-boot", str(boot)]) == 0, "a wipe may be repeated"
    assert Path(capsys.readouterr().out.strip()) == retired
    assert main(["restore", "--config", str(files.path(1)), "--retired", retired.name]) == 0
    async with running(files, 1) as (node,):
        await node.raft.wait().state(ServerState.LEADER)
        assert node.boot_count == boot + 1


async def test_a_node_that_is_served_stopped_shows_its_vote_and_can_be_wiped(files, client):
    async with running(files, 1) as (node,):
        await lead(node, files)
        vote, barrier = node.raft.metrics().vote, after((await node.raft.barrier()).log_id)
    [segment] = (files.directory(1) / "log").glob("*.seg")
    segment.write_bytes(b"no segment")
    ending = asyncio.Event()
    node = await Node.open(load_node_config(files.path(1)), KeyValueHost(), ending, starts_engine=False)
    end = asyncio.ensure_future(node.run())
    status = (await client.get("/v1/status")).json()
    assert (status["state"], status["term"], status["fatal"]) == ("shutdown", vote.term, None)
    await node.member.wipe(barrier, "its log is damaged")
    status = (await client.get("/v1/status")).json()
    assert status["recovering"]["until"]["index"] == barrier.index
    assert "log_bytes" not in status
    await node.start_raft()
    assert node.raft.metrics().recovery.until == barrier
    ending.set()
    await end


@pytest.mark.parametrize("replaced", [False, True])
async def test_a_node_whose_directory_is_gone_stops_and_says_so(files, client, replaced, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("raft_engine.lifecycle.member.DIRECTORY_LOOK_S", 0.01)
    async with running(files, 1) as (node,):
        await lead(node, files)
        raft = node.raft
        await raft.wait().recovered()  # applied: nothing is read of the log any more, which would be missed first
        files.directory(1).rename(tmp_path / "moved")
        if replaced:
            shutil.copytree(tmp_path / "moved", files.directory(1))
        await raft.wait_over()
        assert "moved, removed" in node.fatal
        assert "raftctl rejoin-node 1" in node.fatal
        assert str(files.directory(1)) in node.fatal
        assert (await client.put("/v1/kv/color", content=b"blue")).status_code == 500
        status = (await client.get("/v1/status")).json()
        assert (status["state"], status["fatal"], status["fatal_code"]) == ("shutdown", node.fatal, "directory_gone")
        assert status["free_bytes"] > 0
        while node.raft is not None:  # noqa: ASYNC110 (the member's own clearing up sends no event)
            await asyncio.sleep(0.01)
        alarms = (await client.get("/v1/status")).json()["alarms"]
        assert [alarm["detail"] for alarm in alarms if alarm["code"] == "engine_failed"] == [raft.fatal] == [node.fatal]
        assert node.fatal in caplog.text
        with pytest.raises(DirectoryGoneError):
            await node.start_raft()
        with pytest.raises(DirectoryGoneError):
            await node.member.wipe(LogId(Term(9), NodeId(1), LogIndex(9)), "nothing is there")
    shutil.rmtree(files.directory(1), ignore_errors=True)
    (tmp_path / "moved").rename(files.directory(1))
    async with running(files, 1) as (node,):
        await node.raft.wait().state(ServerState.LEADER)


async def test_stopping_and_starting_twice_changes_nothing(files):
    async with running(files, 1) as (node,):
        await node.start_raft()
        engine = node.raft
        await node.start_raft()
        assert node.raft is engine
        await node.stop_raft()
        await node.stop_raft()
        assert node.raft is None


async def test_a_failing_engine_leaves_the_endpoint_up_with_the_reason(files, client, monkeypatch):
    monkeypatch.setattr("raft_engine.lifecycle.retries.PAUSE_MIN_S", 3600)
    async with running(files, 1) as (node,):
        await node.member.forming.init(files.addresses)
        engine = await node.raft.wait().state(ServerState.LEADER)
        assert engine.fatal is None
        raft = node.raft
        raft._loop.fail(OSError(5, "Input/output error"))
        assert "Input/output error" in node.fatal
        status = (await client.get("/v1/status")).json()
        assert status["state"] == "shutdown"
        assert "Input/output error" in status["fatal"]
        assert "engine_failed" in [alarm["code"] for alarm in status["alarms"]]


# -- settings that change --------------------------------------------------------------------------


async def test_an_engine_that_is_started_again_takes_up_the_settings_in_its_file(files, tmp_path):
    async with running(files, 1) as (node,):
        (tmp_path / "tokens").write_text(f"read somebody sha256:{'0' * 64}\n")
        (tmp_path / "tokens").chmod(0o600)
        path = files.path(1)
        text = path.read_text().replace("max_ms = 800", "max_ms = 2500")
        path.write_text(text + '[security]\ntokens = "tokens"\n[storage]\nsnapshots_to_keep = 3\n')
        await restart(node)
        assert (node.election_timeout_max_ms, len(node.security.tokens), node.data_dir.snapshots_to_keep) == (2500, 1, 3)
        assert [] == [alarm for alarm in node.alarms if "settings" in alarm.code]


@pytest.mark.sampled(6)
@pytest.mark.parametrize(
    ("old", "new", "code", "message"),
    [
        ("node_id = 1", "node_id = 2", "settings_need_process", "node_id in "),
        ("[listen]", "[listne]", "settings_invalid", "listne is not a setting"),
        ("[listen]", '[security]\ntokens = "s3cret"\n[listen]', "settings_invalid", "security.tokens names no file"),
        ("[listen]", '[security]\ntokens = ["s3cret"]\n[listen]', "settings_invalid", "security.tokens names no file"),
        (
            "[listen]",
            '[security]\ntokens = "empty"\n[listen]',
            "settings_invalid",
            "empty has no token; a line is `role name",
        ),
        ("[listen]", "[security]\nallowed_hosts = [1]\n[listen]", "settings_invalid", "must be a list of strings"),
    ],
)
async def test_settings_that_cannot_be_taken_up_leave_the_engine_with_the_earlier_ones(
    files, tmp_path, old, new, code, message
):
    async with running(files, 1) as (node,):
        before, path = node.election_timeout_max_ms, files.path(1)
        (tmp_path / "empty").touch(0o600)
        text = path.read_text()
        path.write_text(text.replace("max_ms = 800", "max_ms = 2500").replace(old, new))
        await restart(node)
        assert (before, 1) == (node.election_timeout_max_ms, node.node_id)
        [alarm] = [alarm for alarm in node.alarms if alarm.code == code]
        assert (message in alarm.detail, "s3cret" in alarm.detail) == (True, False)
        path.write_text(text)
        await restart(node)
        assert code not in [alarm.code for alarm in node.alarms]


async def test_settings_that_need_a_new_process_are_an_alarm_until_they_are_reverted(tmp_path):
    path = Files(tmp_path).path(1)
    text, present = path.read_text(), load_node_config(path)
    file = SettingsFile(path)
    path.write_text(text.replace("node_id = 1", "node_id = 2"))
    assert await file.take_up(present) == present
    await file.check()
    assert [alarm.code for alarm in file.alarms] == ["settings_need_process"]
    path.write_text(text)
    await file.check()
    assert file.alarms == ()


async def test_the_alarm_is_that_of_the_latest_content_of_the_file(tmp_path, monkeypatch):
    path = Files(tmp_path).path(1)
    text, present = path.read_text(), load_node_config(path)
    file, read, corrected = SettingsFile(path), threading.Event(), threading.Event()

    def slowly(where):
        """The first read ends after the file was corrected."""
        try:
            return load_node_config(where)
        finally:
            if not read.is_set():
                read.set()
                corrected.wait(20)

    monkeypatch.setattr("raft_engine.server.settings_file.load_node_config", slowly)
    path.write_text("clutser = 1\n")
    checking = asyncio.ensure_future(file.check())
    await asyncio.to_thread(read.wait, 20)
    path.write_text(text)
    taking_up = asyncio.ensure_future(file.take_up(present))
    for _ in range(20):
        await asyncio.to_thread(path.stat)  # time for a read that does not wait for the first
    corrected.set()
    await asyncio.gather(checking, taking_up)
    assert file.alarms == ()


async def test_a_file_that_the_next_start_would_refuse_is_an_alarm_before_it(tmp_path, monkeypatch):
    warned = asyncio.Event()
    monkeypatch.setattr("raft_engine.server.file_watch.CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr("raft_engine.server.settings_file.logger.warning", lambda *_: warned.set())
    files = Files(tmp_path)
    async with running(files, 1) as (node,):
        warned.clear()
        files.path(1).write_text("clutser = 1\n")
        async with asyncio.timeout(120):
            await warned.wait()
        assert "settings_invalid" in [alarm.code for alarm in node.alarms]


# -- the program -----------------------------------------------------------------------------------


async def serve(files: Files, *options: str) -> asyncio.subprocess.Process:
    command = [sys.executable, "-m", "raft_engine", "serve", *options, "--config", str(files.path(1))]
    return await asyncio.create_subprocess_exec(*command, cwd=Path(__file__).parents[2], stdout=PIPE, stderr=PIPE)


async def refused_start(files: Files) -> tuple[int, str]:
    """Return the exit code and the log, which has no traceback."""
    process = await serve(files)
    _, log = await process.communicate()
    assert b"Traceback" not in log
    return process.returncode, log.decode()


async def live(files: Files, *options: str) -> asyncio.subprocess.Process:
    """Start the program, and return when it answers."""
    process = await serve(files, *options)
    async with httpx.AsyncClient(base_url=files.addresses[1].management) as probe:
        while process.returncode is None:
            try:
                if (await probe.get("/livez")).status_code == 200:
                    return process
            except httpx.TransportError:
                await asyncio.sleep(0.02)
    raise AssertionError((await process.stderr.read()).decode())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_a_signal_ends_it_cleanly_with_code_0(files, number):
    process = await live(files)
    os.kill(process.pid, number)
    assert await process.wait() == 0
    log = (await process.stderr.read()).decode()
    assert "node 1 of cluster 'demo'" in log
    assert "Traceback" not in log


async def test_a_token_that_was_taken_out_of_its_file_is_worth_nothing_after_sighup(files, client, tmp_path):
    tokens = tmp_path / "tokens"
    tokens.write_text(f"read old {hash_token('old')}\n")
    tokens.chmod(0o600)
    files.path(1).write_text(files.path(1).read_text() + '[security]\ntokens = "tokens"\n')
    process = await live(files)

    async def ask(token: str) -> int:
        return (await client.get("/v1/status", headers={"authorization": f"Bearer {token}"})).status_code

    assert [200, 401] == [await ask("old"), await ask("new")]
    for text, answers in ((f"read new {hash_token('new')}\n", [401, 200]), ("nonsense", [401, 200])):
        tokens.write_text(text)
        os.kill(process.pid, signal.SIGHUP)
        async with asyncio.timeout(20):
            async for line in process.stderr:
                if b"tokens: new" in line or b"would be refused" in line:
                    break
        assert answers == [await ask("old"), await ask("new")]
    process.terminate()
    assert 0 == await process.wait()
    await process.communicate()


async def test_shutdown_over_http_ends_it_with_code_0(files, client):
    process = await live(files)
    assert (await client.post("/v1/shutdown", json={})).is_success
    assert await process.wait() == 0
    await process.communicate()


@pytest.mark.parametrize(("which", "named"), [("raft", "peers"), ("management", "management")])
async def test_a_taken_port_is_one_clear_sentence_and_code_6(files, which, named):
    address = files.addresses[1].raft if which == "raft" else files.addresses[1].management.removeprefix("http://")
    host, port = address.split(":")
    with socket.create_server((host, int(port))):
        returned, log = await refused_start(files)
    assert returned == 6
    errors = [line for line in log.splitlines() if line.startswith("raft-engine: error:")]
    assert len(errors) == 1
    assert address in errors[0]
    assert named in errors[0]


async def test_an_address_that_the_machine_does_not_have_is_no_wrong_setting(files):
    text = files.path(1).read_text().replace('raft = "127.0.0.1:', 'raft = "192.0.2.1:')
    files.path(1).write_text(f"{text}[security]\ninsecure_allow_plaintext = true\n")
    returned, log = await refused_start(files)
    assert (returned, "192.0.2.1" in log) == (6, True)


async def test_a_node_ends_with_10_when_its_engine_failed_if_it_is_asked_to(files, tmp_path):
    process = await live(files, "--exit-on-failure")
    files.directory(1).rename(tmp_path / "moved")
    assert await process.wait() == 10
    assert "the engine failed, so the process exits" in (await process.stderr.read()).decode()


async def test_sigterm_ends_the_first_process_of_a_container_while_it_loads(tmp_path):
    """The kernel ignores a signal without a handler for process 1; here a module that is being
    loaded sends it.
    """
    program = (
        "import os, signal, sys\n"
        "class Ends:\n"
        "    def find_spec(self, name, *_more):\n"
        "        if name == 'raft_engine.commands':\n"
        "            os.kill(os.getpid(), signal.SIGTERM)\n"
        "sys.meta_path.insert(0, Ends())\n"
        "os.getpid = lambda real=os.getpid: 1 if sys._getframe(1).f_code.co_name == 'end_while_loading' else real()\n"
        "from raft_engine.__main__ import main\n"
        "main()\n"
    )
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, cwd=Path(__file__).parents[2], stderr=asyncio.subprocess.PIPE
    )
    _, log = await process.communicate()
    assert (process.returncode, log) == (0, b"")


async def test_a_directory_in_use_is_one_clear_sentence_and_code_4(files):
    async with running(files, 1):
        returned, log = await refused_start(files)
    assert returned == 4
    assert f"process {os.getpid()} has this data directory open" in log


async def test_a_damaged_directory_is_one_clear_sentence_and_code_4(files):
    async with running(files, 1):
        pass
    identity = files.directory(1) / "identity.json"
    identity.write_bytes(identity.read_bytes().replace(b"demo", b"dent"))
    returned, log = await refused_start(files)
    assert returned == 4
    assert str(identity) in log


# -- commands that do not run a node ---------------------------------------------------------------


def test_check_config_says_that_a_good_file_is_good(tmp_path, capsys):
    assert main(["check-config", "--config", str(Files(tmp_path).path(1))]) == 0
    assert "node 1 of cluster 'demo'" in capsys.readouterr().out


@pytest.mark.parametrize("kind", ["store", "application"])
def test_check_config_notes_that_a_directory_needs_a_state_machine(tmp_path, capsys, kind):
    files = Files(tmp_path)
    DataDir(files.directory(1), "demo", 1).close()
    write_kind_mark(files.directory(1), kind)
    assert main(["check-config", "--config", str(files.path(1))]) == 0
    assert ("--state-machine MODULE:CLASS (for example, Shared)" in capsys.readouterr().out) is (kind == "application")


def test_check_config_says_where_a_relative_directory_is(tmp_path, capsys, monkeypatch):
    tmp_path = tmp_path.resolve()
    monkeypatch.chdir(tmp_path.parent)
    path = Files(tmp_path).path(1).relative_to(tmp_path.parent)
    assert main(["check-config", "--config", str(path)]) == 0
    assert f"is good, its directory is {tmp_path.resolve()}/" in capsys.readouterr().out


def test_check_config_says_that_a_directory_is_one(tmp_path, capsys):
    assert main(["check-config", "--config", str(tmp_path)]) == 3
    assert f"{tmp_path} is a directory; name the file in it, such as {tmp_path}/node.toml\n" in capsys.readouterr().err


def test_check_config_warns_of_an_address_that_is_taken(tmp_path, capsys):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        path = tmp_path / "node.toml"
        path.write_text(
            f'cluster = "demo"\nnode_id = 1\ndata_dir = "n1"\n[listen]\nmanagement = "{address}"\nraft = "127.0.0.1:0"\n'
        )
        assert main(["check-config", "--config", str(path)]) == 0
    assert f"warning: listen.management {address} is in use; this node is already running" in capsys.readouterr().err


def test_check_config_says_what_is_wrong_and_ends_with_code_3(tmp_path, capsys):
    path = tmp_path / "node.toml"
    path.write_text('clutser = "demo"\n')
    assert main(["check-config", "--config", str(path)]) == 3
    assert mentions(capsys.readouterr().err, "clutser", "'cluster'")


@pytest.mark.parametrize(
    ("code", "old", "new"),
    [
        (4, '"data/n1"', '"n1.toml"'),
        (4, '"data/n1"', '"/proc/n1"'),
        (3, '"data/n1"', '""'),
        (3, 'raft = "127.0.0.1:', 'raft = "127.0.0.1:{management}"\n#'),
    ],
)
async def test_check_config_refuses_a_file_with_the_words_of_a_start(files, tmp_path, capsys, code, old, new):
    path = files.path(1)
    management = files.addresses[1].management.rpartition(":")[2]
    tmp_path.chmod(0o755)  # so that it could not be taken for the data directory
    path.write_text(path.read_text().replace(old, new.format(management=management)))
    returned, log = await refused_start(files)
    assert code == returned
    assert main(["check-config", "--config", str(path)]) == code
    assert ("", log) == capsys.readouterr()


def test_version_is_printed(capsys):
    with pytest.raises(SystemExit) as end:
        main(["--version"])
    assert end.value.code == 0
    printed = capsys.readouterr().out
    assert printed.startswith("raft-engine 0.")
    assert ("(compiled)" in printed) is raft_engine.is_compiled()
