"""Wipes a node, and undoes a wipe, safely even after a crash or a lost reply.

- Before a wipe, the node's engine is stopped, and the leader appends a barrier. Once enough other voters hold
  that entry, every later leader has all entries up to it, even if the node loses its data.
- The wiped node reports that it is recovering, until its log holds the barrier again.
- The parameter `run` is the run of the runbook, not an engine run.

The problem: a wipe is the one step that destroys data, and raftctl often cannot know whether the wipe
happened. The reply may be lost, raftctl may be killed, and a command of the context may exit with 0 without
having done anything. Meanwhile a service manager or a person may start the node.

The simple answer is to wipe again whenever in doubt. But a node that has run since the barrier has
acknowledged entries that the barrier does not protect, and a second wipe could lose them. The
opposite answer, to assume that the wipe happened, reports a rejoin of a node that kept its old data.

The design: the wipe is an *order* that is valid for one run of the engine, and only the node itself is believed
about the result. That gives five rules:

1. The order is in the journal before it is sent. An order that is sent twice wipes once, and gets
   the same reply twice.
2. The order names the run of the engine that was stopped before the barrier. If the order arrives late, after
   the engine has run again, the order does nothing.
3. After a lost reply the wipe may have happened. While the engine has not run since, the order is repeated to
   learn where the old data is. Once the engine has run, the node is asked for its retired data.
4. A wipe can be undone until the log of the node extends beyond the barrier. The node itself
   decides.
5. No reply and no exit status proves a wipe, and neither does equal data. Only the node proves a wipe: it
   recovers up to the barrier of the order, or lists retired data that it did not have before.

The driver's reply to an order names the retired data. The exception is the driver that asks a person to wipe: its
`reports_retired_path` is false.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import PurePosixPath
from typing import Final

import msgspec

from raft_engine.common.texts.wording import KEPT_FOR_UNDO, KEPT_UNTIL_MEMBER
from raftctl.cluster.models import EngineRun, LogId, NodeStatus, Retired, RetiredList
from raftctl.errors import CtlError
from raftctl.runbook.drivers.interface import Driver, WipeOrder, status_if_answering
from raftctl.runbook.framework import Run, point_of_no_return
from raftctl.runbook.state import State
from raftctl.runbook.steps.catch_up import CatchUp
from raftctl.runbook.steps.digest_proof import Proof
from raftctl.runbook.steps.goal import retry_on_leader_change
from raftctl.session import Session
from raftctl.text import printable

_RETIRED: Final = re.compile(r"retired-[0-9TZ-]+")


class RebuildState(State, kw_only=True):
    """What every rebuild of a node remembers, with or without a wipe."""

    driver: str = ""
    incarnation: str = ""
    drained: bool = False
    catch_up: CatchUp | None = None
    proof: Proof | None = None


class WipeState(RebuildState, kw_only=True):
    """What a run knows of its wipe.

    Attributes:
        engine_run: The run of the engine that was stopped before the barrier.
        retired_before: The retired data that the node had before; None if that is not known.
        wipe_order: The order, once it may have been sent.
        retired_to: Where the old data is, as the driver or the node has reported it; empty if that is not known.
        ran_wiped: Whether the node may have run since the order.
        wipe_seen: Whether the running node has shown that it was wiped.
        restore_asked: The retired data that an undo has asked to restore.
        recovered: Why it is too late for an undo, once that was seen. `forbid_undo` sets it.
    """

    engine_run: EngineRun | None = msgspec.field(default=None, name="life")
    retired_before: list[str] | None = None
    wipe_order: WipeOrder | None = None
    retired_to: str = ""
    ran_wiped: bool = False
    wipe_seen: bool = False
    restore_asked: str | None = None
    recovered: str | None = None

    def forbid_undo(self, reason: str) -> None:
        """Record that the wipe can no longer be undone. `why_undo_is_impossible` then returns `reason`."""
        self.recovered = reason


def wipe(run: Run, state: WipeState, target: int, driver: Driver, prepare: Callable[[], WipeOrder]) -> str:
    """Wipe the node, and return a summary. An earlier attempt may have left an order in `state`:

    - There is no order. `prepare` stops the node and creates one, which is sent.
    - The engine is not known to have run since the order. The same order is sent again.
    - The engine has run since. If the node shows the wipe, nothing is left to do. Otherwise a new order is needed.
    """
    if state.wipe_order is not None and _was_started_since(run, target, state.wipe_order):
        if look_for_wipe(run, state, target):
            run.note(f"node {target} was wiped, and has been started since")
            return _summary(state)
        run.note(f"node {target} was started before it could be wiped")
        state.wipe_order = None  # the order has expired, because it named an earlier run of the engine

    if state.wipe_order is None:
        _send_new_order(run, state, target, driver, prepare())
    else:
        _repeat_order(run, state, target, driver, state.wipe_order)
    if not driver.reports_retired_path:
        # A person has wiped and started the node. The call records where the old data is.
        look_for_wipe(run, state, target)
    return _summary(state)


def _send_new_order(run: Run, state: WipeState, target: int, driver: Driver, order: WipeOrder) -> None:
    """Send an order for the first time. A refusal proves that the node is not wiped, so the order is then dropped."""
    state.wipe_order = order
    run.save()  # before the order is sent, so that a resumed run knows that the node may be wiped
    try:
        state.retired_to = driver.wipe(order)
    except CtlError as error:
        if _is_refusal(error, driver):
            state.wipe_order = None
            run.save()
            raise
        if not _look_for_wipe_after(error, run, state, target, order):
            raise


def _repeat_order(run: Run, state: WipeState, target: int, driver: Driver, order: WipeOrder) -> None:
    """Send an order again. The order is kept even after a refusal, because an earlier attempt may have wiped the node."""
    run.save()
    try:
        state.retired_to = driver.wipe(order)
    except CtlError as error:
        if not _look_for_wipe_after(error, run, state, target, order):
            raise


def _look_for_wipe_after(error: CtlError, run: Run, state: WipeState, target: int, order: WipeOrder) -> bool:
    """Return whether the node has been started since a failed order, and shows that it was wiped."""
    if error.code == "lock_lost":
        return False  # the run must end, whatever has become of the node
    return _was_started_since(run, target, order) and look_for_wipe(run, state, target)


def _is_refusal(error: CtlError, driver: Driver) -> bool:
    """Return whether an error proves that this attempt wiped nothing. A person or a failed command may have wiped."""
    return driver.reports_retired_path and not error.outcome_unknown and error.code != "command_failed"


def _forget_wipe(state: WipeState) -> None:
    """Drop the order, because the running node has shown that it was not wiped."""
    state.wipe_order = None
    state.retired_to = ""
    state.ran_wiped = False


def _summary(state: WipeState) -> str:
    return f"old data kept in {state.retired_to}" if state.retired_to else "the driver did not say where the old data is"


def _was_started_since(run: Run, target: int, order: WipeOrder) -> bool:
    """Return whether the engine is known to have been started since the order: it runs, or has run and stopped."""
    status = status_if_answering(run.client, target)
    if status is None:
        return False
    if not status.stopped:
        return True
    return order.engine_run is not None and order.engine_run != status.engine_run


def retired_since(state: WipeState, listing: RetiredList) -> list[Retired]:
    """Return the retired data that the node did not have before this run.

    Journals of version 0.3 have no `retired_before`, so the data is then recognised by its name or by the
    reason of the wipe.
    """
    if state.retired_before is not None:
        return [one for one in listing.items if one.name not in state.retired_before]
    reason = state.wipe_order.reason if state.wipe_order is not None else None
    name = PurePosixPath(state.retired_to).name
    return [one for one in listing.items if one.name == name or one.reason == reason]


def look_for_wipe(run: Run, state: WipeState, target: int) -> bool:
    """Ask the node, and return whether it shows that the order was carried out.

    The node shows that by listing new retired data, or by recovering up to the order's barrier.
    If `state.retired_to` does not name the old data yet, the call sets it to what the node reports.

    Raises:
        CtlError: The node does not answer.
    """
    if state.wipe_order is None:
        return False
    status, listing = retry_on_leader_change(run, lambda: _status_and_retired(run, target))
    matching = _retired_by_order(state, listing)
    if matching and not _has_retired_name(state):
        state.retired_to = matching[-1]
    return bool(matching) or recovers(status, state.wipe_order)


def _has_retired_name(state: WipeState) -> bool:
    """Return whether `state.retired_to` ends in the name of retired data. It may also be empty, or any text of a driver."""
    return _RETIRED.fullmatch(PurePosixPath(state.retired_to).name) is not None


def _retired_by_order(state: WipeState, listing: RetiredList) -> list[str]:
    """Return the names of the new retired data. If `state.retired_to` has such a name already, only that one counts."""
    new_names = [one.name for one in retired_since(state, listing)]
    if not _has_retired_name(state):
        return new_names
    recorded_name = PurePosixPath(state.retired_to).name
    return [name for name in new_names if name == recorded_name]


def _status_and_retired(run: Run, target: int) -> tuple[NodeStatus, RetiredList]:
    status = run.client.status(target)
    listing = run.session.engine.retired([target])[target]
    if isinstance(listing, CtlError):
        raise listing
    return status, listing


def check_wipe_after_start(run: Run, state: WipeState, target: int) -> None:
    """Check the wipe after the node has been started, and remember that the node has shown it.

    Raises:
        CtlError: `not_observed` if the node still has its old data. An undo then leaves the data alone.
    """
    state.wipe_seen = state.wipe_seen or look_for_wipe(run, state, target)
    if not state.wipe_seen:
        _forget_wipe(state)
        run.save()
        hint = f"check that the driver's wipe command acts on the data directory of node {target}"
        raise CtlError("not_observed", f"node {target} runs, but shows no sign of a wipe", hint=hint)


def check_wipe_while_stopped(run: Run, state: WipeState, target: int) -> None:
    """Check the wipe while the engine is still stopped. Once the engine has run, `check_wipe_after_start` does that.

    Raises:
        CtlError: `not_observed` if the node's engine is stopped and the node is not recovering, so it was not
            wiped. No error is raised for a node that does not answer.
    """
    order = state.wipe_order
    status = status_if_answering(run.client, target)
    if status is None or order is None or _was_started_since(run, target, order):
        return
    if not recovers(status, order):
        state.retired_to = ""
        raise CtlError("not_observed", f"node {target} reported a wipe, but its status does not show it")


def recovers(status: NodeStatus, order: WipeOrder) -> bool:
    """Return whether the node is still recovering up to the barrier of this order, which proves that it was wiped."""
    return status.recovering is not None and status.recovering.until == order.recover_until


def measure_discardable_bytes(session: Session, target: int) -> int | None:
    """Return the space that a wipe and `discard_retired` would free together, or None if the node does not measure it."""
    space = session.engine.space([target])[target]
    if isinstance(space, CtlError):
        return None
    listing = session.engine.retired([target])[target]
    if isinstance(listing, CtlError):
        return None
    kept_bytes = sum(one.size_bytes for one in listing.items if one.kept not in {None, KEPT_FOR_UNDO, KEPT_UNTIL_MEMBER})
    return space.log_bytes + space.state_bytes + space.snapshot_bytes + max(0, space.retired_bytes - kept_bytes)


def discard_retired(run: Run, target: int) -> None:
    """Delete the retired data of a node, except data that may be the only copy of a write to an earlier cluster."""
    listing = run.session.engine.retired([target])[target]
    if isinstance(listing, CtlError):
        raise listing
    for one in listing.items:
        try:
            reply = run.session.engine.remove_retired(target, cluster=run.state.cluster, retired=one.name, discard=True)
            run.note(printable(reply.detail))
        except CtlError as error:
            if error.code != "would_lose":
                raise
            run.note(error.message)


# -- undo ------------------------------------------------------------------------------------------


def why_undo_is_impossible(run: Run, state: WipeState, target: int) -> str | None:
    """Return why the wipe can no longer be undone, None if no reason is known.

    It is too late once the wiped node has new data, which a restore would lose. Such a reason is saved in
    `state.recovered`, because the node may go down and then cannot show it again. If the node turns out not to be
    wiped, the order is dropped, so that the undo leaves the data alone.
    """
    order = state.wipe_order
    if order is None or state.restore_asked:
        return None  # nothing was wiped, or the undo was already requested: the node decides
    status = status_if_answering(run.client, target)
    if state.recovered:  # the reason that `forbid_undo` has saved
        return state.recovered
    if status is None or not _was_started_since(run, target, order):
        return None  # only a node that has run since the order can show new data

    if not look_for_wipe(run, state, target):
        _forget_wipe(state)
        run.save()
        return None
    why_too_late = _sign_of_new_data(target, status, barrier=order.recover_until)
    if why_too_late is not None:
        state.forbid_undo(why_too_late)
    run.save()
    return why_too_late


def _sign_of_new_data(target: int, status: NodeStatus, barrier: LogId) -> str | None:
    """Return what shows that a wiped node has data beyond the barrier, or None."""
    if status.recovering is None:  # a wiped node recovers until its log holds the barrier
        return f"node {target} has already received new data (beyond {barrier})"
    if _log_position(status.last_log) > _log_position(barrier):
        return f"node {target} has already acknowledged new data (beyond {barrier})"
    return None


def take_back(run: Run, state: WipeState, target: int, driver: Driver, *, may_wipe: bool) -> None:
    """Restore the old data, if there was a wipe. Leave the engine stopped, unless a person started it.

    Args:
        may_wipe: Whether the rules of a wipe hold, so that the order may be repeated.

    Raises:
        CtlError: `point_of_no_return` if the wipe can no longer be undone.
    """
    order = state.wipe_order
    if order is None:
        return
    driver.stop()  # earlier requests to the node have no effect afterwards
    if not state.retired_to:  # no reply has told whether the order was carried out
        place = _locate_old_data(run, state, target, driver, order, may_wipe=may_wipe)
        if place is None:
            return
        state.retired_to = place
        run.save()
    _restore_data(run, state, target, driver, order)


def _locate_old_data(
    run: Run, state: WipeState, target: int, driver: Driver, order: WipeOrder, *, may_wipe: bool
) -> str | None:
    """Find out where the old data of the stopped node is. Return None if the node was not wiped.

    There are three ways to find out, which are tried in this order:

    1. Repeat the order, whose reply names the old data.
    2. Ask the node, if its process still answers.
    3. Start the node, and ask it. This comes last, because a running node may catch up too far for an undo.

    Raises:
        CtlError: `point_of_no_return` if the node was wiped and the place of the old data is unknown.
    """
    status = status_if_answering(run.client, target)
    if _may_repeat_order(state, order, status, driver, may_wipe=may_wipe):
        place = _locate_by_repeating(run, driver, order)
        if place:
            return place
    if status is not None:
        was_wiped = look_for_wipe(run, state, target)
        return _recorded_place(state, target) if was_wiped else None
    return _locate_by_starting(run, state, target, driver)


def _locate_by_repeating(run: Run, driver: Driver, order: WipeOrder) -> str:
    """Send the order again, and return the place that its reply names. A failed command names none."""
    try:
        return driver.wipe(order)
    except CtlError as error:
        if error.code != "command_failed":
            raise
        run.note(error.message)
        return ""


def _locate_by_starting(run: Run, state: WipeState, target: int, driver: Driver) -> str | None:
    """Start the node, and return the place that it reports, or None if it was not wiped."""
    start_for_undo(run, target, driver.start)
    if not look_for_wipe(run, state, target):
        return None
    state.ran_wiped = True
    place = _recorded_place(state, target)
    if driver.undoes_wipes:  # the restore needs a stopped node
        run.save()
        driver.stop()
    return place


def _may_repeat_order(
    state: WipeState, order: WipeOrder, status: NodeStatus | None, driver: Driver, *, may_wipe: bool
) -> bool:
    """Return whether an undo may send the order again to learn where the old data is."""
    if not driver.reports_retired_path:
        return False
    if state.ran_wiped:  # the order expires when the engine runs again
        return False
    if status is None:
        # The node may not be wiped yet. The repeated order would then wipe it, which must be allowed and reversible.
        return may_wipe and driver.undoes_wipes
    return recovers(status, order)  # this order has wiped the node already, so it changes nothing


def _recorded_place(state: WipeState, target: int) -> str:
    """Return the place of the old data that `look_for_wipe` has recorded for a wiped node."""
    if not state.retired_to:
        raise point_of_no_return(f"node {target} was wiped, but the reply with the location of its old data was lost")
    return state.retired_to


def start_for_undo(run: Run, target: int, start: Callable[[], None]) -> bool:
    """Start the node, and return whether its engine runs. With damaged data, only its process may start."""
    if (status := status_if_answering(run.client, target)) is not None and status.cannot_start:
        return False  # a start has been tried already, and has failed on damaged data
    try:
        start()
    except CtlError as error:
        if error.code == "lock_lost":
            raise
        status = status_if_answering(run.client, target)
        if status is None or not status.cannot_start:
            raise
        return False
    return True


def _restore_data(run: Run, state: WipeState, target: int, driver: Driver, order: WipeOrder) -> None:
    """Put the retired data back. The request is recorded first, so that a repeated undo knows that it may have succeeded."""
    if not driver.undoes_wipes:
        raise point_of_no_return(f"the context has no command to restore the data of node {target}")
    was_asked_before = state.restore_asked == state.retired_to
    state.restore_asked = state.retired_to
    run.save()
    try:
        driver.restore(state.retired_to)
    except CtlError as error:
        if not _has_node_refused(error):
            raise
        driver.start()
        # The node refuses if it has newer entries. It also refuses if an earlier request, whose reply was lost, has
        # restored the data already. In that case, the node no longer recovers up to the barrier.
        is_restored_already = was_asked_before and not recovers(run.client.status(target), order)
        if not is_restored_already:
            state.restore_asked = None
            run.save()
            raise point_of_no_return(f"node {target} refuses to restore its old data: {error.message}") from error


def _has_node_refused(error: CtlError) -> bool:
    """Return whether a failed restore counts as the node's refusal, rather than as a failure to ask the node."""
    if error.outcome_unknown or error.code in {"unreachable", "lock_lost"}:
        return False
    return "quorum-stays" not in error.rule_ids  # if that rule has failed, raftctl never sent the request


def _log_position(log_id: LogId | None) -> tuple[int, int]:
    """Return the position of an entry as elections compare it (paper 5.4.1)."""
    return (0, 0) if log_id is None else (log_id.term, log_id.index)
