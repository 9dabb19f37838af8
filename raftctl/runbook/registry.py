"""All runbooks, by the name in their journals. A new runbook is added here."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from raftctl.errors import CtlError
from raftctl.runbook.builtin.rejoin import Rejoin, RejoinParams
from raftctl.runbook.builtin.rejoin_blank import RejoinBlank
from raftctl.runbook.framework import Runbook
from raftctl.runbook.journal import RunBegun


def _rejoin(params: Mapping[str, Any]) -> Runbook:
    typed = msgspec.convert(params, RejoinParams)
    return RejoinBlank(typed) if typed.blank else Rejoin(typed)


def _of(runbook_class: str, params_class: str) -> Callable[[Mapping[str, Any]], Runbook]:
    """Return the factory of a runbook, given the names of its class and of the class of its parameters."""
    return lambda params: _load(runbook_class)(msgspec.convert(params, _load(params_class), strict=False))


def _load(name: str) -> Any:
    """Import a class only when a journal names it, so that one runbook does not load all others and their libraries."""
    return pkgutil.resolve_name(f"raftctl.runbook.{name}")


RUNBOOKS: Final[Mapping[str, Callable[[Mapping[str, Any]], Runbook]]] = {
    "rejoin-node": _rejoin,
    "replace-node": _of("builtin.replace_node:ReplaceNode", "builtin.replace_node:ReplaceParams"),
    "etcd-rejoin-node": _of("etcd.rejoin:EtcdRejoin", "etcd.rejoin:EtcdRejoinParams"),
    "etcd-replace-node": _of("etcd.replace:EtcdReplace", "etcd.replace:EtcdReplaceParams"),
    "etcd-rolling-restart": _of("etcd.restart:EtcdRestart", "builtin.rolling_restart:RestartParams"),
    "etcd-rolling-reboot": _of("etcd.restart:EtcdPatch", "builtin.rolling_patch:PatchParams"),
    "etcd-rolling-patch": _of("etcd.restart:EtcdPatch", "builtin.rolling_patch:PatchParams"),
    "etcd-restore": _of("etcd.restore:EtcdRestore", "etcd.restore_plan:EtcdRestoreParams"),
    "rolling-restart": _of("builtin.rolling_restart:RollingRestart", "builtin.rolling_restart:RestartParams"),
    "rolling-reboot": _of("builtin.rolling_patch:RollingPatch", "builtin.rolling_patch:PatchParams"),
    "rolling-patch": _of("builtin.rolling_patch:RollingPatch", "builtin.rolling_patch:PatchParams"),
    "cluster-apply": _of("apply.runbook:Apply", "apply.planning:ApplyParams"),
    "drain": _of("builtin.drain:Drain", "builtin.drain:DrainParams"),
    "recover-finish": _of("builtin.recover_finish:FinishRecovery", "builtin.recover_finish:GrowParams"),
    "runbook": _of("toml.runbook:FileRunbook", "toml.runbook:FileParams"),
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
