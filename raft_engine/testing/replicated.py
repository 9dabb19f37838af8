"""Tests a `Replicated` class without ports or directories: its logic, its determinism, and its upgrades."""

from __future__ import annotations

import contextlib
import functools
import gc
import itertools
import logging
import random
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from raft_engine.errors import Damaged, Rejected
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.definition.calls import Command, Copied, Failure, Method, NotYetSupported, UnknownCall
from raft_engine.recipes.deploying import prepare_deploy
from raft_engine.recipes.replicated import Replicated
from raft_engine.recipes.values.digest import Frozen
from raft_engine.recipes.values.exact import Purpose, Reader, Writer
from raft_engine.testing.drawn_arguments import CannotDraw, draw
from raft_engine.testing.edited_commands import Edits
from raft_engine.testing.hash_seeds import with_two_hash_seeds
from raft_engine.testing.memory_cluster import Clock, MemoryClient, MemoryCluster, Snapshot, made_by
from raft_engine.testing.outdated_answers import cause_of_outdated_answer
from raft_engine.testing.revived_data import Redeploy, blocking_client, copy_of, redeploy
from raft_engine.types.reply import Reply

__all__ = ["Clock", "check_replicated", "check_upgrade", "in_memory"]

RESTART_CHANCE: Final = 0.2
SHOWN_CALLS: Final = 8
_NEW_COMMANDS_BEFORE_ROLLBACK: Final = 3
_CLEAR_FLAGS: Final = "clear the flag with a command, and call that command in before_rollback (docs/deploys.md#roll-back)"
SKIPPED_COMMANDS_MAX: Final = 8
COMPARED_QUERIES: Final = 20
"""How many queries are asked before and after a node skips some commands."""
_LOCAL_DATA_HINT: Final = (
    "a node that catches up skips commands and keeps its local attributes, so use a cache only while an annotated "
    "revision number is unchanged (docs/classes.md#keep-a-cache)"
)

logger = logging.getLogger("raft_engine.recipes")

Make = Callable[[], Replicated]
_Examples = Mapping[str, Sequence[Any]]


class _Client(NamedTuple):
    """A caller: an object of its version of the class, and the examples in the types of that version."""

    machine: Replicated
    examples: _Examples
    has_new_version: bool = False


class _RecordedCommand(NamedTuple):
    """A command that was carried out, as text for a message and as its encoded call."""

    text: str
    data: bytes


class _Call(NamedTuple):
    """A command or query that was drawn, and its text for a message."""

    request: Request
    text: str


class _Step(NamedTuple):
    """What a process had after it replayed one command.

    Attributes:
        history: The last commands, including this one.
        digests: A comparable form of the command's result and of each attribute, by name.
    """

    history: list[str]
    digests: dict[str, object]


def in_memory[Machine: Replicated](make: Callable[[], Machine], clock: Clock | None = None) -> Machine:
    """Return an object of a class whose calls are carried out at once, for unit tests.

    The object's calls block, or are awaited if the class is derived from `Awaited`. Arguments and
    results are encoded as in a cluster, and a test may read the object's attributes.

    Args:
        make: The class, or a function that returns a new object of the class.
        clock: The source of `now_ms`, and of the time for locks, claims and delays.

    Raises:
        TypeError: The class cannot be replicated.
    """
    machine = made_by(make)
    machine.raft_connect(MemoryClient(MemoryCluster({1: lambda: machine}, clock), 1, machine))
    return machine


def check_replicated(
    make: Callable[[], Replicated],
    *,
    examples: Mapping[str, Sequence[Any]] | None = None,
    seed: int = 0,
    runs: int = 10,
    calls: int = 100,
) -> None:
    """Check that a class gives the same results and state on two nodes, of which one restarts.

    Commands and queries are called at random, with arguments drawn from their annotations. This
    finds the use of clocks, random numbers and the order of sets, queries that change the state,
    and values that a snapshot does not keep.

    The calls are repeated with a node that skips some commands, and catches up from a snapshot
    without a restart. This finds a cache that outlives the state from which it was filled.

    Two new processes with different hash seeds then repeat the commands, without the patches of
    your test. If they cannot import `make`, as with a lambda or a class in a function or in
    `__main__`, a warning is logged, and only the order of stored sets is checked.

    Args:
        make: The class, or a function that returns a new object of it.
        examples: The values to draw for parameters and fields of these names.
        seed: The same seed gives the same calls.
        runs: How often to begin with an empty state.
        calls: The number of calls in each run.

    Raises:
        AssertionError: The nodes differ. The message names the attribute and the last calls.
        TypeError: The class is refused, or a parameter needs `examples`.
    """
    tests = [_Run({1: make, 2: make}, f"{seed}/{run}") for run in range(runs)]
    for test in tests:
        for _ in range(calls):
            test.call(_Client(test.cluster.nodes[1], examples or {}), node=1)
            if test.chance.random() < RESTART_CHANCE:
                test.restart(2, make, "node 2 restarts")
            test.compare(1, 2)
        test.restart(2, make, "node 2 restarts")
        test.compare(1, 2)
    for run, test in enumerate(tests):
        _check_catching_up(make, test.calls, f"{seed}/{run}")
    _check_in_two_processes(make, tests)


def _check_catching_up(make: Make, calls: list[_Call], seed: str) -> None:
    """Repeat the commands of a run, while node 2 keeps falling behind and restoring snapshots into its used object."""
    test = _Run({1: make, 2: make}, seed)
    test.hint = f"; {_LOCAL_DATA_HINT}"
    commands = [call for call in calls if isinstance(call.request.method, Command)]
    queries = [*{call.text: call for call in calls if not isinstance(call.request.method, Command)}.values()]
    remaining = iter(commands)
    while skipped := [*itertools.islice(remaining, test.chance.randint(1, SKIPPED_COMMANDS_MAX))]:
        # The same calls are made before and after the gap, so that they fill a cache and then read it.
        command = test.chance.choice(commands)
        test.repeat(command)
        asked = test.chance.sample(queries, min(len(queries), COMPARED_QUERIES))
        for query, machine in itertools.product(asked, test.cluster.nodes.values()):
            _answer(query, machine)
        snapshot = test.skip(2, skipped)
        for query in asked:
            _check_answer(test, query, start=functools.partial(test.cluster.restarted, make, snapshot))
        test.repeat(command)
        test.compare(1, 2)


def _check_answer(test: _Run, query: _Call, start: Make) -> None:
    """Check that node 2, which has caught up, gives no outdated answer to a query."""
    current, caught_up = test.cluster.nodes.values()
    ask = functools.partial(_answer, query)
    if name := cause_of_outdated_answer(ask, caught_up=caught_up, current=current, start=start):
        raise test.failed(f"{query.text} gives an old answer on node 2, because of the local attribute {name}{test.hint}")


def _answer(query: _Call, machine: Replicated) -> object:
    return _comparable(machine.raft_outcome(query.request.data))


def _check_in_two_processes(make: Make, tests: list[_Run]) -> None:
    """Replay the commands of `tests` in two processes with different hash seeds, and compare each step."""
    replay = functools.partial(_replay, make, [test.commands for test in tests])
    for first_step, second_step in with_two_hash_seeds(replay):
        for name in [*first_step.digests, *second_step.digests]:
            if first_step.digests.get(name) != second_step.digests.get(name):
                raise tests[0].failed(
                    f"{name} differs between two processes; sort your sets, and avoid hash()", first_step.history
                )


def _replay(make: Make, runs: list[list[_RecordedCommand]]) -> list[_Step]:
    """Carry out the commands of each run on a new node, and return a step for each command."""
    steps = []
    for commands in runs:
        test = _Run({1: make}, seed="")  # a replay draws nothing
        for command in commands:
            test.history.append(command.text)
            test.cluster.clock.advance(1)
            results = test.cluster.call(1, command.data)
            values = test.cluster.nodes[1].raft_state.values() | {"the result": results[1]}
            digests = {name: _comparable(value) for name, value in values.items()}
            steps.append(_Step(test.history[-SHOWN_CALLS:], digests))
    return steps


def check_upgrade(
    old: Make,
    new: Make,
    *,
    examples: Mapping[str, Sequence[Any]] | None = None,
    paused: Collection[str] = (),
    before_deploy: Callable[[Any], object] | None = None,
    before_rollback: Callable[[Any], object] | None = None,
    seed: int = 0,
    runs: int = 5,
    calls: int = 20,
) -> None:
    """Check that a running cluster can go from one version of a class to another, and back.

    Three nodes are upgraded one after the other, rolled back, and upgraded again, with random calls
    between the steps. Some nodes restart from a snapshot, and others replay the log. Until the
    rollback is complete, only clients of the old version make calls. Afterwards clients of both
    versions make calls, and one node is rolled back once more. That node may refuse to start, but
    must not lose data.

    Finally, the cluster is rolled back with the flags that the new clients have set, and is upgraded
    again after further calls. If an attribute behind a flag has missed changes, the check fails when
    that shows in a query of the old version, and otherwise logs a warning.

    The rollbacks are left out if the new version drops the data of a retired attribute.

    Edited commands must have the same effect in both versions. If the check finds no difference, it prints the line of
    `raft_equivalent` that declares this.

    Args:
        old: The class that runs, or a function that returns a new object of it.
        new: The next version of the class, or a function that returns a new object of that version.
        examples: The values to draw for parameters and fields of these names.
        paused: The commands that are removed, or whose effect is meant to change. Their calls may be refused.
        before_deploy: Sets the flags that the new version retires. It gets a client of the old version, whose calls block.
        before_rollback: Clears the flags of the new version, as you would before a rollback. It gets
            a client of the new version, whose calls block.
        seed: The same seed gives the same calls.
        runs: How often to begin with an empty state.
        calls: The number of calls after each step.

    Raises:
        AssertionError: The nodes differ, a node stops, a client of the old version is refused, or
            outdated data returns. The message says what differs, and names the last steps.
        TypeError: A class is refused, or a parameter needs `examples`.
    """
    edits = Edits(old, new, paused)
    new = edits.assumed_equivalent
    outdated: set[str] = set()
    succeeded: set[str] = set()
    for run in range(runs):
        test = _Run({1: old, 2: old, 3: old}, f"{seed}/{run}")
        test.hint, test.paused, test.succeeded = edits.hint, paused, succeeded
        old_client = _Client(old(), examples or {})
        test.make_calls([old_client], calls)
        test.prepare(old, new, before_deploy)
        test.roll_out(new, "is upgraded", [old_client], calls)
        if edits.drops_data:
            continue
        new_examples = _upgraded_examples(old_client, upgraded_node=test.cluster.nodes[1])
        test.roll_out(old, "is rolled back", [old_client], calls)
        new_client = _Client(new(), new_examples, has_new_version=True)
        both_clients = [old_client, new_client]
        test.prepare(old, new, before_deploy)
        test.roll_out(new, "is upgraded again", both_clients, calls)
        test.roll_back_one_node(old, new, both_clients, calls)
        test.compare(1, 2, 3)
        for cluster, history in test.states_to_roll_back(new, old_client, new_client, calls):
            if before_rollback is not None:
                before_rollback(blocking_client(cluster, new))
            outdated.update(test.roll_back_and_deploy_again(cluster, history, old, new, old_client, calls))
    if outdated:
        logger.warning(
            "after a rollback, the next deploy brings back %s without the changes in between (hint: %s)",
            ", ".join(sorted(outdated)),
            "if that matters, " + _CLEAR_FLAGS,
        )
    edits.print_declaration(succeeded)


def _upgraded_examples(old_client: _Client, upgraded_node: Replicated) -> _Examples:
    """Return the examples of `old_client` in the types of the new version.

    Each value is written as the old version writes it to a snapshot, and read as `upgraded_node` reads it.
    A value that cannot be converted in this way stays as it is.
    """
    new_state = upgraded_node.raft_state

    def upgraded(value: object) -> object:
        writer = Writer(old_client.machine.raft_state.names, Purpose.SNAPSHOT)
        reader = Reader(new_state.names, renamed=new_state.renamed)
        try:
            writer.write(value)
            converted = next(reader.read(writer.finish()))
        except TypeError, ValueError, OverflowError:
            return value
        if reader.foreign:  # the new version has no class for some part of the value
            return value
        return converted

    return {name: [*map(upgraded, values)] for name, values in old_client.examples.items()}


class _Run:
    """A cluster in memory that gets random calls."""

    def __init__(self, makers: dict[int, Make], seed: str) -> None:
        self.cluster = MemoryCluster(makers)
        self.hint = ""
        """What to do if the nodes differ, as the end of a message."""
        self.paused: Collection[str] = ()
        """The commands whose calls may be refused."""
        self.succeeded: set[str] = set()
        """The commands of which a call has raised no exception."""
        self.chance = random.Random(seed)  # noqa: S311
        self.history: list[str] = []
        """The calls and restarts so far, in words."""
        self.commands: list[_RecordedCommand] = []
        self.calls: list[_Call] = []
        """The commands and queries that were carried out."""

    def prepare(self, old: Make, new: Make, set_flags: Callable[[Any], object] | None) -> None:
        if set_flags is not None:
            set_flags(blocking_client(self.cluster, old))
        with self._failing("prepare_deploy fails"):
            prepare_deploy(blocking_client(self.cluster, old), new)

    def roll_out(self, make: Make, what: str, clients: list[_Client], calls: int) -> None:
        """Restart nodes 1, 2 and 3 with the version `make`, with calls after each restart. Then compare them."""
        for node in (1, 2, 3):
            replays = node == 1  # the other nodes restore a snapshot
            self.restart(node, make, f"node {node} {what}", replays=replays)
            self.make_calls(clients, calls)
        self.compare(1, 2, 3)

    def roll_back_one_node(self, old: Make, new: Make, clients: list[_Client], calls: int) -> None:
        """Run node 3 with the version `old` for some calls, and upgrade it again.

        The old version may refuse, with `Damaged`, what clients of the new one have written. That is no failure.
        """
        with contextlib.suppress(Damaged):
            self.cluster.restart(3, old, self.cluster.snapshot(3))
            self.history.append("node 3 is rolled back after clients of the new version have called")
            self.make_calls(clients, calls)
            self.restart(3, new, "node 3 is upgraded again")

    def states_to_roll_back(
        self, new: Make, old_client: _Client, new_client: _Client, calls: int
    ) -> Iterator[tuple[MemoryCluster, list[str]]]:
        """Yield copies of the cluster with their histories: as it is, and after each of a few new commands.

        Random calls leave a flag off half the time, and a new command may set it.
        """
        yield copy_of(self.cluster, new), self.history
        drawn = self._draw_calls(new_client, 2 * calls)
        new_names = new_client.machine.raft_state.commands.keys() - old_client.machine.raft_state.commands.keys()
        distinct = {text: request for request, text in drawn if request.method.name in new_names}
        for text, request in [*distinct.items()][:_NEW_COMMANDS_BEFORE_ROLLBACK]:
            cluster = copy_of(self.cluster, new)
            with contextlib.suppress(NotYetSupported, Rejected):
                cluster.call(1, request.data)
            yield cluster, [*self.history, text]

    def roll_back_and_deploy_again(
        self, cluster: MemoryCluster, history: list[str], old: Make, new: Make, old_client: _Client, calls: int
    ) -> list[str]:
        """Check that a deploy after a rollback brings no outdated data into queries. Return the outdated attributes."""
        drawn = self._draw_calls(old_client, 2 * calls)
        commands = [(request, text) for request, text in drawn if isinstance(request.method, Command)]
        queries = [(request, text) for request, text in drawn if not isinstance(request.method, Command)]
        # Later calls may hide the loss, as when they empty a stock. So the shortest rollbacks are tried too.
        outdated: set[str] = set()
        for count in sorted({min(2, len(commands)), len(commands)}):
            try:
                nodes = redeploy(cluster, old, new, [request.data for request, _ in commands[:count]])
            except Damaged:  # the old version refuses what the new clients have written, so there is no rollback
                break
            if nodes is not None:
                steps = [
                    "all nodes are rolled back",
                    *(text for _, text in commands[:count]),
                    "all nodes are upgraded again",
                ]
                self._check_queries(nodes, queries, [*history, *steps])
                outdated.update(nodes.outdated)
        return sorted(outdated)

    def _check_queries(self, nodes: Redeploy, queries: list[tuple[Request, str]], history: list[str]) -> None:
        """Check that each query answers as it would with the flags off, or as it would with current data."""
        for request, text in queries:
            revived, control, cleared, updated = (
                node.raft_outcome(request.data) for node in (nodes.revived, nodes.control, nodes.cleared, nodes.updated)
            )
            is_repeatable = _comparable(revived) == _comparable(control)
            if is_repeatable and _comparable(revived) not in (_comparable(cleared), _comparable(updated)):
                raise self.failed(
                    f"the deploy after a rollback changes the result of {text} from {_as_seen_by_caller(request, cleared)!r:.200} "
                    f"to {_as_seen_by_caller(request, revived)!r:.200}, because it brings back {', '.join(nodes.outdated)} "
                    f"without the changes in between; {_CLEAR_FLAGS}",
                    history,
                )

    def make_calls(self, clients: list[_Client], calls: int) -> None:
        """Make random calls from any of `clients`."""
        for _ in range(calls):
            client = self.chance.choice(clients)
            node = self.chance.choice([*self.cluster.nodes])
            self.call(client, node)

    def call(self, client: _Client, node: int) -> None:
        """Send one random command or query of `client` to `node`, and compare the nodes' results of a command."""
        drawn = self._draw_call(client.machine, client.examples)
        if drawn is None:
            return
        request, text = drawn
        is_command = isinstance(request.method, Command)
        self.history.append(text if is_command else f"{text}, on one node")
        self.cluster.clock.advance(1)
        try:
            results = self._send(request, node)
        except (NotYetSupported, Rejected, UnknownCall) as error:
            if isinstance(error, NotYetSupported) and self._may_be_told_to_wait(client, request.method.name):
                self.history.pop()  # the call has changed nothing
                return
            raise self.failed(f"the call is refused: {error}") from error
        self.calls.append(_Call(request, text))
        if is_command:
            self.commands.append(_RecordedCommand(text, request.data))
            self._compare_results(request, node, results)
            if not isinstance(results[node], Failure):
                self.succeeded.add(request.method.name)

    def repeat(self, command: _Call) -> None:
        """Send a command of an earlier run to node 1, and compare the nodes' results."""
        self.history.append(command.text)
        self.cluster.clock.advance(1)
        self._compare_results(command.request, 1, self.cluster.call(1, command.request.data))

    def skip(self, node: int, commands: list[_Call]) -> Snapshot:
        """Let a running node miss these commands, and catch up from a snapshot of node 1. Return that snapshot."""
        self.history.append(f"node {node} falls behind")
        self.cluster.lagging.add(node)
        for command in commands:
            self.repeat(command)
        self.history.append(f"node {node} catches up from a snapshot, without a restart")
        with self._failing("the snapshot fails"):
            snapshot = self.cluster.snapshot(1)
            self.cluster.catch_up(node, snapshot)
        return snapshot

    def _send(self, request: Request, node: int) -> Mapping[int, object]:
        """Return each node's result of a command. A query runs only on `node`, and gives no results to compare."""
        if isinstance(request.method, Command):
            return self.cluster.call(node, request.data)
        self.cluster.nodes[node].raft_outcome(request.data, self.cluster.nodes)
        return {}

    def _may_be_told_to_wait(self, client: _Client, name: str) -> bool:
        """Return whether a call may pause, or the client has the new version while some node is not upgraded yet."""
        if name in self.paused:
            return True
        if not client.has_new_version:
            return False
        return any(machine.raft_program() != client.machine.raft_program() for machine in self.cluster.nodes.values())

    def _compare_results(self, request: Request, node: int, results: Mapping[int, object]) -> None:
        """Check that all members with the same version of the class as `node` had the same result."""
        program = self.cluster.nodes[node].raft_program()
        nodes_with_program = [other for other in results if self.cluster.nodes[other].raft_program() == program]
        for other in nodes_with_program:
            if _comparable(results[other]) != _comparable(results[node]):
                node_result = _as_seen_by_caller(request, results[node])
                other_result = _as_seen_by_caller(request, results[other])
                raise self.failed(
                    f"the results differ between the nodes: {node_result!r:.200} and {other_result!r:.200}{self.hint}"
                )

    def _draw_calls(self, client: _Client, count: int) -> list[tuple[Request, str]]:
        """Draw up to `count` calls without carrying them out."""
        return [call for _ in range(count) if (call := self._draw_call(client.machine, client.examples))]

    def _draw_call(self, client: Replicated, examples: _Examples) -> tuple[Request, str] | None:
        """Draw a call, and return its request and its text. Return None if the class has no methods,
        or if the caller's own code refuses the arguments.
        """
        methods = _methods_to_call(client)
        if not methods:
            return None
        method = self.chance.choice(methods)
        arguments = self._draw_arguments(method, examples)
        if arguments is None:
            return None
        try:
            request = Request(client.raft_codec, method, arguments)
        except Rejected:
            return None
        written = ", ".join(f"{name}={value!r}" for name, value in arguments.items())
        return request, f"{method.name}({written})"

    def _draw_arguments(self, method: Method[..., Any], examples: _Examples) -> dict[str, Any] | None:
        """Draw the required arguments of a method, and each optional one half the time. Return None if a
        constructor of the application refuses its values.
        """
        names = [name for name in sorted(method.parameters) if name in method.required or self.chance.random() < 0.5]
        arguments = {}
        types = method.types
        for name in names:
            try:
                if choices := examples.get(name):
                    arguments[name] = self.chance.choice(choices)
                else:
                    arguments[name] = draw(types.get(name, Any), self.chance, examples)
            except CannotDraw:
                raise TypeError(f"cannot draw {name} of {method.name}; pass examples={{{name!r}: [...]}}") from None
            except Exception:  # noqa: BLE001 (a validator of the application may raise anything)
                return None
        return arguments

    def restart(self, node: int, make: Make, what: str, *, replays: bool = False) -> None:
        """Restart a node with the class `make`, from a fresh snapshot or, with `replays`, from the log alone."""
        self.history.append(f"{what}, and {'replays the log' if replays else 'restores a snapshot'}")
        snapshot: Snapshot | None = None
        if not replays:
            with self._failing("the snapshot fails"):
                snapshot = self.cluster.snapshot(node)
        with self._failing("the node does not start"):
            try:
                self.cluster.restart(node, make, snapshot)
            except UnknownCall:  # this version cannot replay the log, so its deploy needs a snapshot
                self.cluster.restart(node, make, self.cluster.snapshot(node))
        attributes = self.cluster.nodes[node].raft_state.values()
        _reorder_sets(attributes.values())

    @contextlib.contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        """Turn any exception of the block into a failure of the check."""
        try:
            yield
        except Exception as error:
            raise self.failed(f"{what}: {error}") from error

    def compare(self, first: int, *others: int) -> None:
        """Compare nodes that run the same version."""
        first_values = self.cluster.nodes[first].raft_state.values()
        for node in others:
            other_values = self.cluster.nodes[node].raft_state.values()
            for name in sorted(first_values.keys() | other_values.keys()):
                if _comparable(first_values.get(name)) != _comparable(other_values.get(name)):
                    values = f"{first_values.get(name)!r:.200} and {other_values.get(name)!r:.200}"
                    raise self.failed(f"{name} differs between the nodes: {values}{self.hint}")

    def failed(self, problem: str, history: Sequence[str] = ()) -> AssertionError:
        """Return the error to raise, with the last steps of `history` (by default, of this run)."""
        steps = "".join(f"\n  {step}" for step in (history or self.history)[-SHOWN_CALLS:])
        return AssertionError(f"{self.cluster.nodes[1].raft_state.owner}: {problem}\nthe last steps:{steps}")


def _methods_to_call(client: Replicated) -> list[Method[..., Any]]:
    """Return the commands and queries of a class, sorted by name. Built-in ones count only if it has no others."""
    methods: list[Method[..., Any]] = [*client.raft_state.commands.values(), *client.raft_state.queries.values()]
    application_methods = [method for method in methods if not method.is_built_in]
    return sorted(application_methods or methods, key=lambda method: method.name)


def _as_seen_by_caller(request: Request, outcome: object) -> object:
    if isinstance(outcome, Failure):
        return outcome.error
    if isinstance(outcome, Copied):
        return outcome.value
    return request.finish(outcome) if isinstance(outcome, Reply) else outcome


def _reorder_sets(values: Any) -> None:
    """Give the sets in these values another order, as they would have in another process."""
    todo = [*values]
    seen = set()
    while todo:
        value = todo.pop()
        if id(value) in seen or isinstance(value, type | FunctionType | ModuleType):
            continue
        seen.add(id(value))
        todo += gc.get_referents(value)
        if type(value) is set:
            _enlarge_hash_table(value)


def _enlarge_hash_table(items: set[object]) -> None:
    """Add and remove many items. The set keeps its larger hash table, whose size decides the order."""
    padding = [object() for _ in range(4 * len(items) + 64)]
    items.update(padding)
    for item in padding:
        items.discard(item)


def _comparable(value: object) -> object:
    """Return a form of `value` that can be compared with `==`, also between processes."""
    if isinstance(value, Failure):
        return type(value.error).__name__
    if isinstance(value, Reply):
        return value.value
    return Frozen(value.value if isinstance(value, Copied) else value).digest()
