"""All runbooks, by the name in their journals. A new runbook is added here."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

import msgspec

from raftctl.errors import CtlError
from raftctl.runbook.apply.planning import ApplyParams
from raftctl.runbook.apply.runbook import Apply
from raftctl.runbook.builtin.drain import Drain, DrainParams
from raftctl.runbook.builtin.recover_finish import FinishRecovery, GrowParams
from raftctl.runbook.builtin.rejoin import Rejoin, RejoinParams
from raftctl.runbook.builtin.rejoin_blank import RejoinBlank
from raftctl.runbook.builtin.replace_node import ReplaceNode, ReplaceParams
from raftctl.runbook.builtin.rolling_reboot import RollingReboot
from raftctl.runbook.builtin.rolling_restart import RestartParams, RollingRestart
from raftctl.runbook.etcd.rejoin import EtcdRejoin, EtcdRejoinParams
from raftctl.runbook.etcd.replace import EtcdReplace, EtcdReplaceParams
from raftctl.runbook.etcd.restart import EtcdRestart
from raftctl.runbook.etcd.restore import EtcdRestore
from raftctl.runbook.etcd.restore_plan import EtcdRestoreParams
from raftctl.runbook.framework import Runbook
from raftctl.runbook.journal import RunBegun
from raftctl.runbook.toml.runbook import FileParams, FileRunbook

P = TypeVar("P")


def _rejoin(params: Mapping[str, Any]) -> Runbook:
    typed = msgspec.convert(params, RejoinParams)
    return RejoinBlank(typed) if typed.blank else Rejoin(typed)


def _of(runbook: Callable[[P], Runbook], kind: type[P]) -> Callable[[Mapping[str, Any]], Runbook]:
    return lambda params: runbook(msgspec.convert(params, kind, strict=False))


RUNBOOKS: Final[Mapping[str, Callable[[Mapping[str, Any]], Runbook]]] = {
    "rejoin-node": _rejoin,
    "replace-node": _of(ReplaceNode, ReplaceParams),
    "etcd-rejoin-node": _of(EtcdRejoin, EtcdRejoinParams),
    "etcd-replace-node": _of(EtcdReplace, EtcdReplaceParams),
    "etcd-rolling-restart": _of(EtcdRestart, RestartParams),
    "etcd-restore": _of(EtcdRestore, EtcdRestoreParams),
    "rolling-restart": _of(RollingRestart, RestartParams),
    "rolling-reboot": _of(RollingReboot, RestartParams),
    "cluster-apply": _of(Apply, ApplyParams),
    "drain": _of(Drain, DrainParams),
    "recover-finish": _of(FinishRecovery, GrowParams),
    "runbook": _of(FileRunbook, FileParams),
}


def runbook_of(began: RunBegun) -> Runbook:
    """Return the runbook of a run, from its journal's first record.

    Raises:
        CtlError: `journal_damaged` if this version has no such runbook, or if the runbook has different
            parameters.
    """
    command = began.command
    make = RUNBOOKS.get(command)
    if make is None:
        known = ", ".join(RUNBOOKS)
        raise CtlError(
            "journal_damaged", f"this version of raftctl has no runbook {command!r}", hint=f"known runbooks: {known}"
        )
    try:
        return make(began.params)
    except msgspec.ValidationError as error:
        message = f"the journal has invalid parameters for {command}: {error}"
        raise CtlError("journal_damaged", message, hint="use the version of raftctl that started the run") from error
