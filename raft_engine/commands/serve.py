"""`raft-engine serve` runs one node in the foreground; `check-config` checks whether it could
start.
"""

# ruff: noqa: T201 (a program prints)

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import signal
import sys
from typing import Final

lazy import uvloop

from raft_engine.commands.allocator import limit_arenas
from raft_engine.commands.exit_codes import DIRECTORY, DONE, ENGINE_FAILED, exit_code
from raft_engine.commands.logs import FORMATS, log_failure, log_to_stderr
from raft_engine.commands.messages import say
from raft_engine.commands.open_files import allow_open_files
from raft_engine.commands.options import add_flag, add_option
from raft_engine.commands.path_arguments import written_path
from raft_engine.commands.service_manager import READY, STOPPING, extend_start, feed_watchdog, notify, sandbox_hint
from raft_engine.common.system.signals import defer_hangup, had_hangup
from raft_engine.errors import Damaged, RaftError, StorageError, StorageFailed, WrongDirectory
from raft_engine.lifecycle.retries import STAY_HINT, is_disk_full, may_pass, stays_on_full_disk
from raft_engine.server.node_config import NodeConfig, load_node_config
lazy from raft_engine.commands.addresses import check_apart, why_not
lazy from raft_engine.commands.directory import check_usable, why_not_new
lazy from raft_engine.commands.next_start import NextStart
lazy from raft_engine.kv.fingerprints import IS_HASH_SLOW, WHY_HASH_IS_SLOW
lazy from raft_engine.lifecycle.class_guard import check_setting_stays
lazy from raft_engine.lifecycle.kind_guard import check_kind
lazy from raft_engine.server.address_warnings import address_warnings
lazy from raft_engine.server.certificate_alarms import alarms_of, why_misnamed
lazy from raft_engine.server.certificate_watch import load_or_refuse
lazy from raft_engine.server.key_value_host import KeyValueHost
lazy from raft_engine.server.node import Node
lazy from raft_engine.server.node_config import why_not_reached
lazy from raft_engine.server.settings_file import SettingsFile
lazy from raft_engine.service.served_class import ServedHost, check_data, chosen_class
lazy from raft_engine.storage.recovery_hints import name_node
lazy from raft_engine.types.machine_kind import MachineKind

SUMMARY: Final = "Run a node in the foreground."
CHECK_SUMMARY: Final = "Check a node's settings."
GC_ALLOCATIONS: Final = 50_000
"""The number of new containers between two garbage collections. Writes create no reference cycles;
CPython's default of 700 costs 2 % and long pauses."""
GC_THRESHOLDS: Final = (GC_ALLOCATIONS, 0, 600)
"""Every second collection also takes the middle generation, which so stays small. After ten collections, it could hold
all objects of 10,000 waiting polls, and scanning those takes longer than an election timeout."""
_DISK_FULL: Final = ("ENOSPC", "EDQUOT", "SQLITE_FULL")


def add_options(command: argparse.ArgumentParser) -> None:
    add_config(command)
    text = (
        "serve this class instead of the key-value store (Shared provides counters, queues and locks); "
        "state_machine.class in node.toml does the same, and the two must not differ"
    )
    add_option(command, "--state-machine MODULE:CLASS", text)
    add_option(command, "--log-level", "default: info", default="info", choices=["debug", "info", "warning", "error"])
    add_option(command, "--log-format", "json writes one object per line (default: text)", default="text", choices=FORMATS)
    text = "serve the HTTP API without starting the engine, so that raftctl rejoin-node can rebuild a damaged log"
    add_flag(command, "--stopped", text)
    text = (
        "exit with code 10 if the engine fails, so that a service manager restarts the node (by default it stays up); "
        "with RAFT_ENGINE_STAY_ON_FULL_DISK=1, the node still stays up and retries after a failed read or write"
    )
    add_flag(command, "--exit-on-failure", text)
    add_flag(
        command,
        "--stay-on-damage",
        "if damage or a failing disk keeps the engine from starting, serve the HTTP API instead of exiting, "
        "so that raftctl can rebuild the node (the default, unless RAFT_ENGINE_STAY_ON_DAMAGE=0)",
        default=os.environ.get("RAFT_ENGINE_STAY_ON_DAMAGE") != "0",
    )


def add_check_options(command: argparse.ArgumentParser) -> None:
    add_config(command)
    add_class(command)
    text = "check the state machine against the data in this directory (default: data_dir)"
    add_option(command, "--data DIR", text, type=written_path)


def add_class(command: argparse.ArgumentParser) -> None:
    text = "the class, if the node runs with serve --state-machine (default: state_machine.class in node.toml)"
    add_option(command, "--state-machine MODULE:CLASS", text)


def add_config(command: argparse.ArgumentParser) -> None:
    add_option(command, "--config FILE", "the node's node.toml", required=True, type=written_path)


def run(options: argparse.Namespace) -> int:
    try:
        return _serve(options)
    except (StorageError, StorageFailed) as error:
        hint = sandbox_hint(os.environ) if _failed_with(error, "EROFS") else ""
        if is_disk_full(error) and not stays_on_full_disk():
            hint = STAY_HINT
        log_failure(f"{error}; {hint}" if hint else str(error), options.log_format)
        # `DIRECTORY` tells the service manager not to restart the node. That would be wrong for an error that may
        # pass, such as a disk that is still full at the first restart.
        is_transient = _failed_with(error, *_DISK_FULL) or (options.stay_on_damage and may_pass(error))
        return ENGINE_FAILED if options.exit_on_failure and is_transient else DIRECTORY
    except RaftError as error:
        log_failure(str(error), options.log_format)
        return exit_code(error)


def _failed_with(error: RaftError, *names: str) -> bool:
    """Return whether the disk reported one of these errors of the system or of SQLite."""
    return isinstance(error, StorageFailed) and error.error_name in names


def _serve(options: argparse.Namespace) -> int:

    config = load_node_config(options.config)
    check_apart(options.config, config.listen_management, config.listen_raft, dual_stack=config.dual_stack)
    limit_arenas()
    allow_open_files()
    log_to_stderr(options.log_level, options.log_format)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            has_failed = runner.run(_run_node(config, options))
        except Damaged as error:
            name_node(error, config.node_id)
            raise
    defer_hangup()  # the event loop has removed its handlers, and the log may still be written
    return ENGINE_FAILED if has_failed else DONE


def run_check(options: argparse.Namespace) -> int:
    """Run the checks of a start, with the same messages and exit codes.

    Three findings are not errors here:

    - An address in use causes only a warning, because this node may be running.
    - A directory with an application's data causes only a note, because `serve --state-machine` can open it.
      It is an error if the last start had `state_machine.class`.
    - Data that is found at another path causes only a warning.
    """
    config = load_node_config(options.config)
    check_apart(options.config, config.listen_management, config.listen_raft, dual_stack=config.dual_stack)
    loaded_tls = load_or_refuse(config.tls, config.node_id)
    try:
        check_usable(config)
        note = _check_state_machine(config, options)
    except (StorageError, StorageFailed) as error:
        say(f"error: {error}")
        return DIRECTORY  # one code for service managers: see `exit_codes`
    print(
        f"node {config.node_id} of cluster {config.cluster!r}: {options.config} is good, its directory is {config.data_dir}"
    )
    if note:
        print(f"note: {note}")
    _warn(*asyncio.run(address_warnings(config, config.bootstrap or {}, has_file=True)))
    _warn(why_not_reached(config), why_misnamed(loaded_tls, config.advertise.management))
    print(*_about_ports(config), sep="\n")
    for alarm in (*config.alarms, *alarms_of(loaded_tls, config.node_id)):
        _warn(f"{alarm.code}: {alarm.detail}; {alarm.hint}")
    _warn(why_not_new(config), WHY_HASH_IS_SLOW if IS_HASH_SLOW else None)
    _warn(why_not("listen.management", config.listen_management, config.management_ipv4))
    _warn(why_not("listen.raft", config.listen_raft, config.raft_ipv4))
    return DONE


def _check_state_machine(config: NodeConfig, options: argparse.Namespace) -> str:
    """Check that the selected state machine may use the node's data, and return a note or "".

    Raises:
        ConfigError: The class cannot be used.
        WrongDirectory: The data belongs to another state machine.
    """
    data = options.data or config.data_dir
    if choice := chosen_class(config, options.state_machine):
        check_data(data, choice)
        return f"the node serves {choice.name} instead of the key-value store"
    check_setting_stays(data)
    try:
        check_kind(data, MachineKind.KEY_VALUE)
    except WrongDirectory as error:
        return f"{error.message}, so serve alone refuses it; {error.hint}"
    return ""


def _warn(*problems: str | None) -> None:
    for problem in filter(None, problems):
        print(f"warning: {problem}", file=sys.stderr)


def _about_ports(config: NodeConfig) -> list[str]:
    """Return one sentence about each port: what a process outside the cluster can do there."""
    exposure = config.exposure
    raft = f"listen.raft ({config.listen_raft})"
    management = f"listen.management ({config.listen_management})"

    def stranger(is_reached: bool, port: str) -> str:
        return f"without credentials: {'every machine' if is_reached else 'a process of this machine'} that reaches {port}"

    if exposure.is_encrypted:
        peers = f"ok: {raft} admits only nodes with a certificate"
    else:
        peers = f"{stranger(exposure.raft, raft)} can read and change all data, even if tokens are configured"
    if not exposure.has_tokens:
        clients = f"{stranger(exposure.management, management)} can read and change all data, and stop or wipe this node"
    elif exposure.is_encrypted:
        clients = f"ok: {management} admits only the clients in the tokens file"
    else:
        clients = (
            f"{stranger(exposure.management, management)} needs a token, but tokens and data cross the network unencrypted"
        )
    return [peers, clients]


async def _run_node(config: NodeConfig, options: argparse.Namespace) -> bool:
    """Run the node until it ends. Return whether it ended because its engine failed."""
    choice = chosen_class(config, options.state_machine)
    host = KeyValueHost() if choice is None else ServedHost(*choice)
    ending = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, ending.set)
    defer_hangup()
    starting = asyncio.create_task(extend_start())
    node = await Node.open(
        config,
        host,
        ending,
        starts_engine=not options.stopped,
        settings_file=SettingsFile(options.config, NextStart(options.config, config, options.state_machine).check),
        ends_on_failure=options.exit_on_failure,
        stays_on_damage=options.stay_on_damage,
        stays_on_full_disk=stays_on_full_disk(),
    )
    starting.cancel()
    loop.add_signal_handler(signal.SIGHUP, node.read_security)
    if had_hangup():  # the files may have changed after they were read
        node.read_security()
    gc.freeze()  # objects that exist now are permanent, so the garbage collector can skip them
    gc.set_threshold(*GC_THRESHOLDS)
    notify(os.environ, READY, f"STATUS=node {config.node_id} of cluster {config.cluster}")
    alive = asyncio.create_task(feed_watchdog())
    await node.run(lambda: notify(os.environ, STOPPING))
    alive.cancel()
    return node.has_failed
