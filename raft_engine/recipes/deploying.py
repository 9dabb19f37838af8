"""Tells a cluster which version of its class comes next."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final, overload

import msgspec

from raft_engine.recipes.definition.calls import Command
from raft_engine.recipes.definition.styles import Awaited
from raft_engine.recipes.replicated import Replicated
from raft_engine.recipes.versions.announcing import EXPECTATION
from raft_engine.recipes.versions.returning import flags_of


def _expect(_machine: Replicated, program: bytes | None, flags: bytes | None = None) -> None:
    """Define the signature of the call that `prepare_deploy` sends. Members handle that call themselves.

    It is not a method of `Replicated`, because a further command there would change the id of every program.
    """


_EXPECT: Final[Command[..., None]] = Command(_expect)
_EXPECT.__set_name__(Replicated, EXPECTATION)


@overload
def prepare_deploy(app: Awaited, version: Callable[[], Replicated] | None) -> Coroutine[Any, Any, None]: ...
@overload
def prepare_deploy(app: Replicated, version: Callable[[], Replicated] | None) -> Any: ...
def prepare_deploy(app: Any, version: Callable[[], Replicated] | None) -> Any:
    """Make the cluster write only entries that another version of the class can apply.

    Call this before you roll back, or remove an attribute that affects only itself. The cluster then
    behaves as if one member ran `version` already: commands and queries see the initial values of the
    attributes that `version` lacks, and cannot change them. That lasts until you cancel it, or a member
    starts with other attributes, commands or types. An edit inside a method may not end it.

    The attributes keep their values, which return with the next deploy. So clear the flags of the newer
    version before you prepare a rollback.

    Args:
        app: The object of a member, or one that `connect` has returned.
        version: The class that you will deploy, or a function that returns a new object of it.
            None cancels an earlier call.

    Returns:
        None. With asyncio, await it.

    Raises:
        Rejected: `version` has never run in this cluster, and lacks an attribute that has changed and
            that may affect another attribute or the outcome of a command. Or `version` reads a flag
            that the members have retired, or lacks the data behind that flag.
    """
    if version is None:
        return app.raft_send(_EXPECT, None)
    state = version().raft_state
    return app.raft_send(_EXPECT, state.full_program.encoded, msgspec.msgpack.encode(flags_of(state)))
