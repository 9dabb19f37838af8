"""Routes that show the settings and clients of a node, so that nodes can be compared.

No hash of a token leaves a node, because a hash would help to guess the token. An admin who has the
tokens file may ask whether the node uses that file.
"""

from __future__ import annotations

from typing import Final

from raft_engine.common import replies
from raft_engine.common.settings.token_lines import tag_of
from raft_engine.management.endpoint import Call, Routes
from raft_engine.management.prefix_rights import no_keys
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.conditions import read_preconditions
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Reply, json_reply
from raft_engine.types.outcomes import RefusalCode

routes: Final = Routes()


@routes.add(
    "GET /v1/settings",
    Role.MONITOR,
    "The settings in use, defaults included, and the names and roles of the clients. Secrets and hashes are left out.",
    replies={200: replies.NodeSettings},
)
async def settings(call: Call) -> Reply:
    node = call.context.node
    clients = [replies.Client(*one.line.words, one.host or None) for one in node.security.tokens]
    return json_reply(replies.NodeSettings(dict(node.settings), tuple(clients), node.node_id))


@routes.add(
    "GET /v1/settings/compare",
    Role.ADMIN,
    "Return the settings if the header If-Match has the hash of the node's tokens (docs/internals/formats.md), otherwise 412.",
    replies={200: replies.NodeSettings},
    codes=("precondition_failed",),
    has_tag=True,
)
async def compare_tokens(call: Call) -> Reply:
    lines = [one.line for one in call.context.node.security.tokens]
    wanted = read_preconditions(call.fields)
    if wanted is not None and not wanted.match(tag_of(lines).encode()):
        raise ProblemError(RefusalCode.PRECONDITION_FAILED.value, "this node uses a different tokens file")
    return await settings(call)


@routes.add(
    "GET /v1/settings/may-write",
    Role.WRITE,
    "The settings in use. Dry runs call this route to check that the client may write, at least below some prefix.",
    replies={200: replies.NodeSettings},
    reach=no_keys,
)
async def may_write(call: Call) -> Reply:
    return await settings(call)
