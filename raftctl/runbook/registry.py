"""All runbooks, by the name in their journals. A new runbook is added here."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from raftctl.errors import CtlError
from raftctl.runbook.builtin.drain import Drain, DrainParams
from raftctl.runbook.builtin.recover_finish import FinishRecovery, GrowParams
from raftctl.runbook.builtin.rejoin import Rejoin, RejoinParams
from raftctl.runbook.builtin.rejoin_blank import RejoinBlank
from raftctl.runbook.builtin.replace_node import ReplaceNode, ReplaceParams
from raftctl.runbook.builtin.rolling_restart import RestartParams, RollingRestart
from raftctl.runbook.etcd.rejoin import EtcdRejoin, EtcdRejoinParams
from raftctl.runbook.etcd.replace import EtcdReplace, EtcdReplaceParams
from raftctl.runbook.etcd.restart import EtcdRestart
from raftctl.runbook.etcd.restore import EtcdRestore, EtcdRestoreParams
from raftctl.runbook.framework import Runbook
from raftctl.runbook.journal import Record
from raftctl.runbook.toml.runbook import FileParams, FileRunbook


def _rejoin(params: Mapping[str, Any]) -> Runbook:
    typed = msgspec.convert(params, RejoinParams)
    return RejoinBlank(typed) if typed.blank else Rejoin(typed)


def _etcd_rejoin(params: Mapping[str, Any]) -> Runbook:
    return EtcdRejoin(msgspec.convert(params, EtcdRejoinParams, strict=False))


def _etcd_replace(params: Mapping[str, Any]) -> Runbook:
    return EtcdReplace(msgspec.convert(params, EtcdReplaceParams, strict=False))


def _etcd_restart(params: Mapping[str, Any]) -> Runbook:
    return EtcdRestart(msgspec.convert(params, RestartParams, strict=False))


def _etcd_restore(params: Mapping[str, Any]) -> Runbook:
    return EtcdRestore(msgspec.convert(params, EtcdRestoreParams, strict=False))


def _drain(params: Mapping[str, Any]) -> Runbook:
    return Drain(msgspec.convert(params, DrainParams))


def _rolling_restart(params: Mapping[str, Any]) -> Runbook:
    return RollingRestart(msgspec.convert(params, RestartParams, strict=False))


def _replace_node(params: Mapping[str, Any]) -> Runbook:
    return ReplaceNode(msgspec.convert(params, ReplaceParams))


def _recover_finish(params: Mapping[str, Any]) -> Runbook:
    return FinishRecovery(msgspec.convert(params, GrowParams, strict=False))


def _file(params: Mapping[str, Any]) -> Runbook:
    return FileRunbook(msgspec.convert(params, FileParams, strict=False))


RUNBOOKS: Final[Mapping[str, Callable[[Mapping[str, Any]], Runbook]]] = {
    "rejoin-node": _rejoin,
    "replace-node": _replace_node,
    "etcd-rejoin-node": _etcd_rejoin,
    "etcd-replace-node": _etcd_replace,
    "etcd-rolling-restart": _etcd_restart,
    "etcd-restore": _etcd_restore,
    "rolling-restart": _rolling_restart,
    "drain": _drain,
    "recover-finish": _recover_finish,
    "runbook": _file,
}


def runbook_of(began: Record) -> Runbook:
    """Return the runbook of a run, from its journal's first record.

    Raises: CtlError: `journal_damaged`, this version has no such runbook or other parameters.
    """
    command = str(began.get("command"))
    make = RUNBOOKS.get(command)
    if make is None:
        known = ", ".join(RUNBOOKS)
        raise CtlError("journal_damaged", f"this version has no runbook {command!r}", hint=f"known runbooks: {known}")
    try:
        return make(began["params"])
    except (msgspec.ValidationError, KeyError) as error:
        message = f"the journal has invalid parameters for {command}: {error}"
        raise CtlError("journal_damaged", message, hint="use the raftctl version that started the run") from error
