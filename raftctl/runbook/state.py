"""What a run must remember after a crash, as a typed value, and its form in journals.

A runbook declares a subclass of `State`. Journals and the cluster's lock hold the state as a flat JSON
object, whose fields are called *facts*. Each record of a journal can add facts. Rules:

1. Every field has a default, as a journal of an earlier version may lack the field.
2. The name of a fact never changes. `msgspec.field(name=...)` keeps the name if the field is renamed.
3. A field whose encoded name ends with `_` is a dict by node, and is stored as one fact for each
   node: `life_` becomes `life_1`, `life_2` and so on.
4. Facts whose names begin with `process_` stay on this machine. They hold commands, and perhaps
   secrets.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl import signals
from raftctl.errors import CtlError

Facts = dict[str, Any]
_LOCAL_FACT: Final = "process_"


class SourceCheck(msgspec.Struct, frozen=True):
    """The result of the rule `source-agrees`, and how long its comparison took."""

    verdict: str
    measured: str
    seconds: float


class State(msgspec.Struct, kw_only=True):
    """The state that every run has.

    Attributes:
        cluster: The name of the cluster.
        took_over: The unfinished runs whose work this run has taken over. The runner sets this field.
        repairs: Whether the run rebuilds its node because the node is faulty. The runner sets this field.
        is_attempt: Whether such a repair has begun to change something, so that it counts however it ends.
        source_check: The latest comparison of a run that copies the leader's data.
        evidence: What the rebuilt node has computed for the latest proof: `digest` or `file_hash`.
    """

    cluster: str = ""
    took_over: list[str] = []
    repairs: bool = False
    is_attempt: bool = False
    source_check: SourceCheck | None = None
    evidence: str | None = None


def facts_of(state: State) -> Facts:
    """Return a state as journals hold it."""
    facts: Facts = {}
    for name, value in msgspec.to_builtins(state, str_keys=True).items():
        if name.endswith("_"):
            facts |= {f"{name}{node}": one for node, one in value.items()}
        else:
            facts[name] = value
    return facts


def state_of[S: State](facts: Mapping[str, Any], kind: type[S]) -> S:
    """Return the state in the facts of a journal or a lock. Unknown facts are ignored.

    Raises:
        CtlError: `journal_damaged` if a fact has the wrong type.
    """
    fields: Facts = {}
    for name, value in facts.items():
        if value is None:
            continue
        stem, _, node = name.rpartition("_")
        if node.isdecimal():
            fields.setdefault(f"{stem}_", {})[node] = value
        else:
            fields[name] = value
    try:
        with signals.deferred():
            return msgspec.convert(fields, kind, strict=False)
    except msgspec.ValidationError as error:
        message = f"the recorded state of the run is invalid: {error}"
        raise CtlError("journal_damaged", message, hint="use the version of raftctl that started the run") from error


def changes(before: Facts, after: Facts) -> Facts:
    """Return the facts to record so that `before` becomes `after`. A removed fact becomes None."""
    return {name: after.get(name) for name in before | after if before.get(name) != after.get(name)}


def shared(progress: RunProgress) -> RunProgress:
    """Return a copy without the facts that stay on this machine."""
    facts = {name: value for name, value in progress.facts.items() if not name.startswith(_LOCAL_FACT)}
    # Encoding and decoding makes a deep copy, which later changes of the run's state do not reach.
    return msgspec.json.decode(msgspec.json.encode(msgspec.structs.replace(progress, facts=facts)), type=RunProgress)
