"""lock: run a command while a key is held, so that it runs on one machine at a time."""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Annotated, Final

from raft_engine.common.ttl_keys import TTL_MAX_S
from raftctl import signals
from raftctl.actions.keys.coordination_support import requiring_coordination
from raftctl.actions.keys.key_requests import open_store, read_key
from raftctl.actions.roles import check_role
from raftctl.advice import Advice, Command
from raftctl.commands.options import argument, option
from raftctl.config.durations import parse_duration
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, or_error, usage
from raftctl.keys.locking import LOCK_TTL_MIN_S, KeyLock, check_lock_key
from raftctl.keys.threads import run
from raftctl.session import Session
from raftctl.supervisor.guarded_command import GuardedCommand, Stopped, check_can_start
from raftctl.supervisor.job_control import is_input_of_another_job, signals_of_holder
from raftctl.supervisor.lock_guard import TERMINATE_AT
from raftctl.text import printable, typed_bytes

_FIRST_ANSWER_WITHIN_S: Final = 10.0
"""Without `--timeout`, the cluster gets this long to answer, so that a wrong endpoint does not pile up cron jobs."""
_LAST_ANSWER_S: Final = 2.0
"""The time for an answer that is due when `--timeout` expires."""
_DRY_RUN_S: Final = 10.0
_UNFINISHED: Final = "check what the command has left unfinished"


@timeout_means(math.inf, "How long to wait for the lock")
def lock(
    session: Session,
    key: Annotated[str, argument("KEY", "The key that exists while the lock is held.")],
    command: Annotated[list[str], argument("-- COMMAND...", "The program and its arguments.")],
    ttl: Annotated[str, option("--ttl TIME", "How long the lock outlives its holder.")] = "15s",
) -> None:
    """Run a command on one machine at a time.

    The command is ended before the lock can pass on, also if raftctl is killed or cut off. It gets a fencing token
    in RAFTCTL_LOCK_REVISION. The exit code is the command's, or 6 if the lock is still held at --timeout, or 9 if the
    lock was lost.
    """
    ttl_s = parse_duration(ttl, "--ttl")
    _check_arguments(key, ttl_s)
    if sys.platform != "linux":
        raise CtlError("not_supported", "lock works only on Linux")
    signals.interrupt_on_sigterm(survives_hangup=False)
    with ExitStack() as at_end:
        with requiring_coordination(session, "lock"):
            check_can_start(command[0])
            if session.flags.confirm is not None:
                session.check_name(session.observe().cluster)
            store = open_store(session)
            with signals.deferred():
                key_lock = KeyLock(store, typed_bytes(key), ttl_s, answer_s=_LAST_ANSWER_S)
            if session.flags.dry_run:
                _show_plan(session, key_lock, key, command[0], ttl_s)
                return
            at_end.callback(_release, session, key_lock, key)  # for an error or Ctrl-C before the command starts
            if not run(key_lock.acquire(session.timeout_s, _FIRST_ANSWER_WITHIN_S, session.output.note)):
                raise _busy(key_lock, key)
        session.output.event("lock", {"key": key, "revision": key_lock.token})
        _run_and_release(session, key_lock, key, command, ttl_s)


def _check_arguments(key: str, ttl_s: float) -> None:
    if not LOCK_TTL_MIN_S <= ttl_s <= TTL_MAX_S:
        raise usage("--ttl must be from 5s to 24h", "the lock is renewed, so the command may run longer than the ttl")
    check_lock_key(typed_bytes(key))


def _show_plan(session: Session, key_lock: KeyLock, key: str, program: str, ttl_s: float) -> None:
    """Check what the cluster would check. The plan names only the program, because its arguments may be secret."""
    if not session.has_timeout:
        session.timeout_meaning = session.timeout_meaning._replace(seconds=_DRY_RUN_S)
        session.deadline.begin(_DRY_RUN_S)
    is_held = read_key(session, typed_bytes(key)) is not None
    leader = session.observe().leader_id
    check_role(session, "write", [leader] if leader else [], f"take the lock {printable(key)}")
    if is_held and session.timeout_s == 0:
        raise _busy(key_lock, key)
    lines = [f"would hold the lock {printable(key)} with a ttl of {ttl_s:g} s, and run {printable(program)}"]
    if is_held:
        lines.append(f"would wait first: {run(key_lock.find_holder()).sentence}")
    data = {"key": key, "ttl_ms": round(ttl_s * 1000), "program": program, "held": is_held}
    session.output.show("plan", data, lines, names=[key])


def _busy(key_lock: KeyLock, key: str) -> CtlError:
    """Return the error for a lock that is held."""
    holder = run(key_lock.find_holder())
    hint = Advice("to wait for the lock, use a longer --timeout or none")
    if holder.is_foreign:
        hint = Advice(
            "wait if the key expires, or else choose another key",
            "to see whether it expires",
            Command("kv list", key, expiring=True),
        )
    return CtlError("locked", f"{holder.sentence}; the command was not started", hint=hint)


def _release(session: Session, key_lock: KeyLock, key: str) -> None:
    """Release the lock, unless that was tried before. A failure is only a warning, because the key expires anyway."""
    remains = f"the lock {key_lock.name} was not released, and expires by itself"
    try:
        if not run(key_lock.release()) and not key_lock.was_broken:
            session.output.warn(f"the lock {key_lock.name} was already gone when it was released")
    except CtlError as error:
        session.output.warn(f"{remains}: {error.message}", "check with", Command("kv get", key))
    except KeyboardInterrupt:
        session.output.warn(remains, "check with", Command("kv get", key))
        raise


def _run_and_release(session: Session, key_lock: KeyLock, key: str, command: Sequence[str], ttl_s: float) -> None:
    """Run the command, and release the lock once none of its processes is left."""
    variables = {"RAFTCTL_LOCK_KEY": key, "RAFTCTL_LOCK_REVISION": str(key_lock.token)}
    guarded = GuardedCommand(command, ttl_s, inherits_input=not is_input_of_another_job(session.output))
    with signals_of_holder(guarded.pass_on, session.output):
        with closing(guarded):
            outcome = or_error(_run, key_lock, guarded, key, variables)
        _release(session, key_lock, key)
    if isinstance(outcome, int) and key_lock.was_broken:
        outcome = _broken(key, outcome)
    if isinstance(outcome, int) or session.output.for_people:  # an error document stands alone
        for sentence in guarded.leftovers:
            session.output.warn(sentence, always=True)
    if isinstance(outcome, CtlError):
        raise outcome
    session.exit_code = outcome


def _run(key_lock: KeyLock, guarded: GuardedCommand, key: str, variables: dict[str, str]) -> int:
    """Start the command, keep the lock until the command has ended, and return its exit code.

    The requests run on other threads, so this one is free to stand in for a frozen guard.

    Raises:
        CtlError: The command could not start, or was stopped.
    """
    guarded.start(variables, key_lock.renewed_at)
    try:
        key_lock.keep(on_renewed=guarded.extend, on_gone=guarded.stop)
        outcome = guarded.wait(until=math.inf)
    finally:
        key_lock.stop()  # before the guard's pipes are closed
    assert outcome is not None
    if isinstance(outcome, Stopped):
        raise _lost(key, outcome, key_lock.failure, is_key_gone=key_lock.revision is None)
    return outcome


def _broken(key: str, exit_code: int) -> CtlError:
    """Return the error for a loss that was found only after the command had ended."""
    return CtlError(
        "lock_lost",
        f"the lock {printable(key)} was lost, and the command ran to its end with exit code {exit_code}",
        reasons=["its key was deleted or changed"],
        hint="check whether another holder has run at the same time",
    )


def _lost(key: str, why: Stopped, failure: CtlError | None, *, is_key_gone: bool) -> CtlError:
    """Return the error for a command that was stopped. `failure` is the error of the last renewal, if that failed."""
    message = f"the lock {printable(key)} was lost, and the command was stopped"
    if why is Stopped.GUARD_DIED:
        return CtlError("lock_lost", message, reasons=["the guard process was killed"], hint=_UNFINISHED)
    if is_key_gone:
        return CtlError("lock_lost", message, reasons=["its key was deleted or changed, or has expired"], hint=_UNFINISHED)
    reasons = [f"no renewal was confirmed within {TERMINATE_AT * 100:.0f} % of the ttl"]
    if failure is not None:
        reasons.append(failure.message)
    hint = Advice(_UNFINISHED, "to outlast longer outages, use a longer --ttl")
    return CtlError("lock_lost", message, reasons=reasons, hint=hint)
