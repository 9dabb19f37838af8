"""Files that a running node reads again: server/file_watch.py, token_file.py, settings_file.py."""

from __future__ import annotations

import asyncio
import os
import threading

import msgspec
import pytest

from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import load_tokens
from raft_engine.server import file_watch
from raft_engine.server.file_watch import FileWatch
from raft_engine.server.node_config import load_node_config
from raft_engine.server.settings_file import SettingsFile
from tests.server.node_files import Files, running
from tests.tokens import hash_token

pytestmark = pytest.mark.slow


def mount(secret, version: str, *names: str) -> None:
    """Replace the tokens file as the kubelet does."""
    (secret / version).mkdir(parents=True)
    (secret / version / "tokens").write_text("".join(f"admin {name} {hash_token(name)}\n" for name in names))
    (secret / version / "tokens").chmod(0o600)
    (secret / "..new").symlink_to(version)
    (secret / "..new").replace(secret / "..data")


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.setattr(file_watch, "CHECK_INTERVAL_S", 3600)
    files = Files(tmp_path)
    mount(tmp_path, "..1", "ann", "bob")
    (tmp_path / "tokens").symlink_to("..data/tokens")
    files.path(1).write_text(files.path(1).read_text() + '[security]\ntokens = "tokens"\n')
    return files


async def checked(node) -> tuple[list[str], list[str]]:
    await node._tokens.check()
    return [token.name for token in node.security.tokens], [alarm.code for alarm in node.alarms]


async def test_tokens_follow_a_turned_link(files, tmp_path):
    async with running(files, 1) as (node,):
        assert await checked(node) == (["ann", "bob"], [])
        mount(tmp_path, "..2", "ann")
        assert await checked(node) == (["ann"], [])


async def test_an_unusable_tokens_file_is_an_alarm_until_it_is_corrected(files, tmp_path):
    async with running(files, 1) as (node,):
        mount(tmp_path, "..2", "ann")
        (tmp_path / "tokens").chmod(0o666)
        assert await checked(node) == (["ann", "bob"], ["tokens_not_loaded"])
        (tmp_path / "tokens").chmod(0o644)
        assert await checked(node) == (["ann"], ["tokens_exposed"])
        (tmp_path / "tokens").chmod(0o600)
        assert await checked(node) == (["ann"], [])


async def test_a_slow_reload_does_not_bring_a_revoked_token_back(files, tmp_path):
    async with running(files, 1) as (node,):
        read_by_sighup = await node._file.read_security(node.config)
        mount(tmp_path, "..2", "ann")
        await checked(node)
        await node._use_security(read_by_sighup)
        assert await checked(node) == (["ann"], [])


async def test_a_stalled_file_takes_one_daemon_thread_and_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(file_watch, "STALLED_AFTER_S", 0.05)
    path, watch = tmp_path / "stalled", FileWatch()
    os.mkfifo(path)
    before = set(threading.enumerate())
    for _ in range(10):
        assert await watch.has_changed([path])
        with pytest.raises(ConfigError, match=r"/stalled .*not responded"):
            await watch.read([path], path.read_text)
    started = set(threading.enumerate()) - before
    os.close(os.open(path, os.O_RDWR))
    assert [thread.daemon for thread in started] in ([True], [True, True])  # that of a `stat` may still be ending


@pytest.mark.parametrize("rest", [" # left in May", "\t#x", "  -  # from sha256sum"])
def test_a_comment_may_follow_a_token(tmp_path, rest):
    path = tmp_path / "tokens"
    path.write_text(f"admin ann {hash_token('a')}{rest}\nread #7 cert:a.example{rest}\n  # nothing\n")
    path.chmod(0o600)
    assert [token.name for token in load_tokens(path).tokens] == ["ann", "#7"]


async def test_repeated_checks_share_a_thread_that_ends_with_them(monkeypatch):
    monkeypatch.setattr(file_watch, "CHECK_INTERVAL_S", 0)
    monkeypatch.setattr(file_watch, "STALLED_AFTER_S", 3600)
    watch, threads = FileWatch(), asyncio.Queue()

    async def check():
        threads.put_nowait(await watch.read([], threading.current_thread))

    checking = asyncio.create_task(watch.keep_checking(check))
    first, second = await threads.get(), await threads.get()
    checking.cancel()
    await asyncio.to_thread(first.join)
    assert first is second


@pytest.mark.parametrize("kept", ["", "insecure_allow_plaintext = true\n"], ids=["no waiver", "no tokens"])
async def test_a_reload_judges_the_address_on_which_the_node_still_listens(files, kept):
    on_loopback = files.path(1).read_text()
    files.path(1).write_text(f"{on_loopback}insecure_allow_plaintext = true\n")
    exposed = msgspec.structs.replace(load_node_config(files.path(1)), listen_management="0.0.0.0:9101")
    file = SettingsFile(files.path(1))
    reloaded = await file.read_security(exposed)
    assert [alarm.code for alarm in reloaded.alarms] == ["insecure_plaintext"]

    files.path(1).write_text(on_loopback.replace('tokens = "tokens"\n', kept))
    assert await file.read_security(reloaded) is reloaded
    assert [alarm.code for alarm in file.alarms] == ["settings_need_process"]
