"""Wipes a node, and undoes a wipe, safely even after a crash or a lost reply.

Rules:
1. The order is in the journal before it is sent. An order that is sent twice wipes once, and gets
the same reply twice.
2. The order names the run of the engine that was stopped before the barrier. If it arrives late,
   after the engine has run again, it does nothing.
3. After a lost reply the wipe may have happened. While the engine has not run since, the order is
   repeated to learn where the old data is. Once it has run, that can no longer be found out, and
   the run can only be finished.
4. A wipe can be undone until the log of the node extends beyond the barrier. The node itself
decides.
Source: docs/rejoin.md.
"""

from __future__ import annotations

from collections.abc import Callable

from raftctl.cluster.models import LogId, NodeStatus
from raftctl.errors import CtlError
from raftctl.runbook.drivers.interface import Driver, WipeOrder, status_if_up
from raftctl.runbook.framework import Facts, Run, point_of_no_return


def order_of(run: Run) -> WipeOrder | None:
    """Return the order from the journal."""
    return run.fact("wipe_order", WipeOrder)


def wipe(run: Run, target: int, driver: Driver, prepare: Callable[[], WipeOrder]) -> Facts:
    """Send the order; `prepare` creates it if there is none yet."""
    order = order_of(run)
    is_first = order is None
    if order is None:
        order = prepare()
        run.record(wipe_order=order)
    try:
        retired = driver.wipe(order)
    except CtlError as error:
        if is_first and not error.outcome_unknown and error.code != "command_failed":
            run.record(wipe_order=None)  # refused: nothing was wiped
            raise
        retired = _check_started_since(run, target, order, error)
    return {"retired_to": retired, "summary": f"old data kept in {retired}" if retired else "the reply was lost"}


def _check_started_since(run: Run, target: int, order: WipeOrder, error: CtlError) -> str:
    """The reply to the order was lost, and now it is refused: return if the node was started since.

    Raises: CtlError: `error`, if it was not.
    """
    status = status_if_up(run.client, target)
    if status is None or status.stopped or status.engine_run == order.engine_run:
        raise error
    ran = "it is recovering from that wipe" if recovers(status, order) else "it has recovered, or was never wiped"
    run.note(f"node {target} was started meanwhile: {ran}; the run continues, and compares the data at the end")
    return str(run.facts.get("retired_to") or "")


def check_wiped(run: Run, target: int) -> None:
    """Raises: CtlError: `not_observed`: the node is stopped and not recovering, so it was not
    wiped. A dead process proves nothing.
    """
    order = order_of(run)
    status = status_if_up(run.client, target)
    if status is not None and status.stopped and order is not None and not recovers(status, order):
        raise CtlError("not_observed", f"node {target} reported a wipe, but its status does not show it")


def recovers(status: NodeStatus, order: WipeOrder) -> bool:
    return status.recovering is not None and status.recovering.until == order.recover_until


# -- undo ------------------------------------------------------------------------------------------


def why_not_taken_back(run: Run, target: int) -> str | None:
    """Return why the wipe can no longer be undone, None if no reason is known."""
    order = order_of(run)
    if order is None or run.facts.get("restore_asked"):
        return None  # nothing was wiped, or the undo was already requested: the node decides
    if not run.facts.get("retired_to") and (reason := _why_untraceable(run, target, order)) is not None:
        return reason
    status = status_if_up(run.client, target)
    if status is None:
        return None  # the node is down, so its files decide
    if status.engine_run == order.engine_run:
        return None  # its engine has not run since
    if status.recovering is None:
        return f"node {target} has recovered: its log extends beyond the barrier, {order.recover_until}"
    if _place(status.last_log) > _place(order.recover_until):
        return f"node {target} has acknowledged entries beyond the barrier, {order.recover_until}"
    return None


def take_back(run: Run, target: int, driver: Driver) -> None:
    """Restore the old data, if there was a wipe. Leaves the engine stopped, unless a person started
    it.

    Raises: CtlError: `point_of_no_return`.
    """
    order = order_of(run)
    if order is None:
        return
    retired = str(run.facts.get("retired_to") or "")
    if not retired and (reason := _why_untraceable(run, target, order)) is not None:
        raise point_of_no_return(reason)
    driver.stop()  # earlier requests to the node have no effect afterwards
    retired = retired or _find_retired(run, target, driver, order)
    if retired:
        _restore_data(run, target, driver, order, retired)


def _why_untraceable(run: Run, target: int, order: WipeOrder) -> str | None:
    """Return why the old data cannot be found, None if it can: after a lost reply, only before the
    engine runs again.
    """
    status = status_if_up(run.client, target)
    ran = run.facts.get("ran_wiped") or (status is not None and status.engine_run != order.engine_run)
    return f"node {target} has run since the wipe, whose reply was lost" if ran else None


def _find_retired(run: Run, target: int, driver: Driver, order: WipeOrder) -> str:
    """Return where the old data is, if the node has not run since the wipe; empty: nothing was
    wiped.

    Raises: CtlError: `point_of_no_return`, the node was wiped and the place of the old data is
    unknown.
    """
    status = status_if_up(run.client, target)
    if status is not None and not recovers(status, order):
        return ""
    # It was wiped, or its process is down. Repeating the order is safe, and returns the place.
    retired = ""
    if driver.names_retired:
        try:
            retired = driver.wipe(order)
        except CtlError as error:
            if error.code != "command_failed":
                raise
            run.note(error.message)
    if retired:
        run.record(retired_to=retired)
        return retired
    driver.start()
    if recovers(run.client.status(target), order):
        raise point_of_no_return(f"node {target} was wiped, and the reply with the place of its old data was lost")
    return ""


def _restore_data(run: Run, target: int, driver: Driver, order: WipeOrder, retired: str) -> None:
    if not driver.undoes_wipes:
        raise point_of_no_return(f"the context has no command to restore the data of node {target}")
    was_asked = run.facts.get("restore_asked") == retired
    run.record(restore_asked=retired)
    try:
        driver.restore(retired)
    except CtlError as error:
        if error.outcome_unknown or error.code == "unreachable":
            raise
        driver.start()
        # Refused: the node has newer entries; or an earlier request succeeded and its reply was
        # lost. The node decides.
        if not was_asked or recovers(run.client.status(target), order):
            run.record(restore_asked=None)
            raise point_of_no_return(f"node {target} refuses to restore its old data: {error.message}") from error


def _place(log_id: LogId | None) -> tuple[int, int]:
    """Return the position of an entry as elections compare it (paper 5.4.1)."""
    return (0, 0) if log_id is None else (log_id.term, log_id.index)
