"""Tells a cluster which version of its class comes next."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final, overload

from raft_engine.recipes.definition.calls import Command
from raft_engine.recipes.definition.styles import Awaited
from raft_engine.recipes.replicated import Replicated
from raft_engine.recipes.versions.admission import PREPARATION
from raft_engine.recipes.versions.announcing import EXPECTATION


def _call_named(name: str) -> Command[..., None]:
    """Return a call that members handle themselves. As a method of `Replicated`, it would change the id of every program."""

    def expect(_machine: Replicated, program: bytes | None, local: list[str]) -> None: ...

    call: Command[..., None] = Command(expect)
    call.__set_name__(Replicated, name)
    return call


_PREPARE: Final = _call_named(PREPARATION)
_CANCEL: Final = _call_named(EXPECTATION)


@overload
def prepare_deploy(app: Awaited, version: Callable[[], Replicated] | None) -> Coroutine[Any, Any, None]: ...
@overload
def prepare_deploy(app: Replicated, version: Callable[[], Replicated] | None) -> Any: ...
def prepare_deploy(app: Any, version: Callable[[], Replicated] | None) -> Any:
    """Make the cluster write only entries that another version of the class can apply.

    Call this before a deploy or a rollback. The cluster then behaves as if one member ran `version` already: edited
    commands raise `NotYetSupported`, and the attributes that `version` lacks without retiring them are set aside. That
    lasts until you cancel it, or a member starts with another version.

    Args:
        app: The object of a member, or one that `connect` has returned.
        version: The class that you will deploy, or a function that returns a new object of it.
            None cancels an earlier call.

    Returns:
        None. With asyncio, await it.

    Raises:
        Rejected: `version` is no rollback, and lacks an attribute with data that it does not retire. Or it needs the
            data of a retired attribute. Or it has an edit or a retirement while a member runs 0.9.0.
        TypeError: `version` cannot be replicated.
    """
    if version is None:
        return app.raft_send(_CANCEL, None, [])
    machine = version()
    machine.raft_prepare()
    return app.raft_send(_PREPARE, machine.raft_state.full_program.encoded, [*machine.raft_local])
