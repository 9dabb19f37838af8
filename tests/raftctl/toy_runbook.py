"""A runbook that changes nothing, for tests of the code that runs runbooks."""

from __future__ import annotations

import datetime as dt
import json
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any, ClassVar
from unittest import mock

import msgspec
import pytest

from raftctl.advice import Command
from raftctl.checks.findings import finding
from raftctl.checks.member_rules import no_lock
from raftctl.cluster.sites import Site
from raftctl.config.settings import Flags, OutputFormat
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook import registry, runner
from raftctl.runbook.framework import Plan, Run, Runbook, Step
from raftctl.runbook.journal import find_run
from raftctl.runbook.past_runs import PAST_RUNS_KEY, PastRun
from raftctl.runbook.state import State, facts_of
from raftctl.session import Session
from tests.raftctl.fake_cluster import FakeCluster
from tests.raftctl.killing import Killed, the_run

JSON = OutputFormat.JSON


class Params(msgspec.Struct, frozen=True):
    number: int = 5
    driver: str = "http"
    timeout_s: float = 60.0


class ToyState(State):
    seed: int = 0
    done: dict[str, int] = {}  # noqa: RUF012 (msgspec copies it)


class Toy(Runbook):
    """Three steps. `acts` replaces parts of the steps, such as `do a`. `calls` lists what happened, in order."""

    name = "toy"
    state: ToyState
    holds = True
    tier = Tier.MILD
    calls: ClassVar[list[str]]
    acts: ClassVar[dict[str, Callable[..., Any]]]
    reason: str | None = None

    def __init__(self, params: Params) -> None:
        self.params: Params = params
        self.command = Command("drain", params.number)

    def plan(self, session, observed, lock_holder) -> Plan:
        rules = [
            finding("toy-rule", self.holds, "2 of 3", "3 of 3", overridable=True),
            no_lock(observed, 0, lock_holder),
        ]
        return Plan(
            cluster=observed.cluster or session.settings.context_name,
            what="playing",
            findings=rules,
            steps=["play"],
            tier=self.tier,
            node=self.node,
            state=ToyState(seed=7),
        )

    def receipt(self, run: Run):
        facts = facts_of(self.state)
        return {name: value for name, value in facts.items() if name == "cluster" or name not in State.__struct_fields__}

    def receipt_lines(self, data):
        return [f"{data['command']} is done."]

    def steps(self) -> Sequence[Step]:
        return [self._step(name) for name in ("a", "b", "c")]

    def _step(self, name: str) -> Step:
        def part(verb: str) -> Callable[[Run], Any]:
            def act(run: Run) -> Any:
                self.calls.append(f"{verb} {name}")
                if f"{verb} {name}" in self.acts:
                    return self.acts[f"{verb} {name}"](run) or ""
                if verb == "do":
                    self.state.done[name] = self.params.number
                return ""

            return act

        return Step(
            name=name,
            title=f"Step {name}",
            try_tools=self.acts.get(f"try {name}", lambda _run: None),
            precheck=part("precheck"),
            rules=self.acts.get(f"rules {name}"),
            do=part("do"),
            verify=part("verify"),
            undo=part("undo") if name != "b" else None,
        )

    def why_no_undo(self, run: Run) -> str | None:
        return self.reason

    def secure(self, run: Run) -> None:
        self.calls.append("secure")


def registered_toy(monkeypatch: pytest.MonkeyPatch) -> type[Toy]:
    """Register a new subclass of `Toy`, which a test may change freely."""
    kind = type("Toy", (Toy,), {"calls": [], "acts": {}})
    made = dict(registry.RUNBOOKS) | {"toy": lambda params: kind(msgspec.convert(params, Params))}
    monkeypatch.setattr(registry, "RUNBOOKS", made)
    return kind


def runbook(**params: Any) -> Runbook:
    return registry.RUNBOOKS["toy"](params)


def session(**flags: Any) -> Session:
    return Session(Flags(**flags))


def start(params: dict[str, Any] | None = None, **flags: Any) -> Session:
    runner.start(its := session(**flags), runbook(**params or {}))
    return its


def resume(**flags: Any) -> Session:
    runner.resume(its := session(**flags), the_run().run_id)
    return its


def abort(**flags: Any) -> Session:
    runner.abort(its := session(**flags), the_run().run_id)
    return its


def fails(code: str = "not_observed", message: str = "it did not work") -> Callable[..., Any]:
    def act(*_arguments: object) -> Any:
        raise CtlError(code, message)

    return act


def ended(act: Callable[..., object], *arguments: Any, **flags: Any) -> CtlError:
    with pytest.raises(CtlError) as caught:
        act(*arguments, **flags)
    return caught.value


def dead_run(toy: type[Toy], at: str = "do b", *, number: int = 5, elsewhere: bool = False, **flags: Any) -> str:
    """Start a run that is killed in a part of a step or at `lock`, and return its id. `elsewhere` deletes its journal."""

    def die(*_arguments: object, **_options: object) -> None:
        raise Killed

    toy.acts |= {at: die} | ({"do c": fails()} if at.startswith("undo") else {})
    killing_at_lock = mock.patch.object(runner, "_take_lock", die) if at == "lock" else nullcontext()
    with killing_at_lock, pytest.raises(Killed):
        runner.start(its := session(quiet=True, **flags), runbook(number=number))
    toy.acts.clear()
    toy.calls.clear()
    if elsewhere:
        find_run(its.changes.run).path.unlink()
    return its.changes.run


def record_past_run(cluster: FakeCluster, run: str, outcome: str, *took_over: str, number: int = 5) -> None:
    """Add a run of another operator to the cluster's record of past runs."""
    entry = PastRun(
        run=run,
        cluster_id="c" * 32,
        goal=runbook(number=number).goal,
        operator="colleague",
        outcome=outcome,
        at=dt.datetime(2026, 1, 1, tzinfo=dt.UTC),
        took_over=took_over,
    )
    cluster.keys[PAST_RUNS_KEY] = (msgspec.json.encode([*past_runs(cluster), entry]), 1)


def past_runs(cluster: FakeCluster) -> list[PastRun]:
    return msgspec.json.decode(cluster.keys.get(PAST_RUNS_KEY, (b"[]", 0))[0], type=list[PastRun])


def printed(capsys: pytest.CaptureFixture[str]) -> Any:
    """Return the data of the JSON document on standard output."""
    return json.loads(capsys.readouterr().out)["data"]


class RunForDriver:
    """The part of a run that a driver uses. It has no rules, and passes every line of output to `show`."""

    wait = Run.wait

    def __init__(self, client, poll, show=lambda _line: None, cluster="demo"):
        self.client = client
        self.session = SimpleNamespace(settings=SimpleNamespace(logs_in_as_etcdctl=False), engine=client)
        self.state = State(cluster=cluster)
        self.output = SimpleNamespace(say=show)
        self.quote = show
        self.poll = lambda seconds, **_options: poll(seconds)
        self.guard = lambda: None
        self.host_of = lambda _node: ""
        self.site_of = lambda _node: Site()
