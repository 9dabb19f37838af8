"""Decides what a credential that is limited to prefixes may do.

Such a credential has the role `monitor` everywhere, so every route refuses it keys unless the route names its *reach*:
the keys and prefixes that a request reads or changes. A request is allowed or refused as a whole, so no reply is
ever filtered. `check_limit` decides for the routes and for the fast path.

Source: docs/security.md (prefixes).
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Sequence
from functools import lru_cache

from raft_engine.common.settings.token_lines import shown_prefixes
from raft_engine.management.protocol.access import Limit, Role
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Scope

Reach = Callable[[Scope], Sequence[bytes]]
"""Returns the keys and prefixes of a request. It is called only for a limited credential."""


def no_keys(_scope: Scope) -> Sequence[bytes]:
    """The reach of a route that touches no key."""
    return ()


def check_limit(limit: Limit, who: str, needed: Role, reach: Sequence[bytes] | None) -> None:
    """Check that a limited credential may make a request for which the role `monitor` is not enough.

    Keys and prefixes are checked alike: if a prefix begins with an allowed prefix, so does every key that it matches.

    Args:
        who: Names the credential, such as `token shop`.
        reach: The keys and prefixes of the request, or None if its route is closed to limited credentials.

    Raises:
        ProblemError: The code is `forbidden`. The detail goes to the audit log, so only the hint names a key.
    """
    if limit.role < needed:
        raise _refusal(limit, who, f"this request needs the role {needed}")
    if reach is None:
        raise _refusal(limit, who, f"this request needs the role {needed} without a limit")
    for name in reach:
        if not name:
            raise _refusal(limit, who, "this request is for all keys", "name one of these prefixes")
        if not name.startswith(limit.prefixes):
            hint = (
                f"use another credential for {shown_prefixes([name])}, or name a key or prefix that begins with one of these"
            )
            raise _refusal(limit, who, "this request is for other keys", hint)


def _refusal(limit: Limit, who: str, why: str, hint: str = "") -> ProblemError:
    verbs = "read and write" if limit.role is Role.WRITE else "read"
    detail = f"{who} may only {verbs} keys that begin with {shown_prefixes(limit.prefixes, ' or ')}, but {why}"
    encoded = [base64.b64encode(prefix).decode() for prefix in limit.prefixes]
    return ProblemError("forbidden", detail, hint=hint, measured={"prefixes_base64": encoded})


def qualified(idempotency_key: bytes, limit: Limit) -> bytes:
    """Return the Idempotency-Key under which the store remembers the write of a limited credential.

    Only credentials with the same prefixes share their keys. So an application can rotate its token between two
    attempts, but can neither find out nor use up the keys of another application.
    """
    digest = hashlib.sha256(_digests_of(limit.prefixes) + hashlib.sha256(idempotency_key).digest())
    return b"limited-" + base64.b64encode(digest.digest())


@lru_cache(maxsize=1024)
def _digests_of(prefixes: tuple[bytes, ...]) -> bytes:
    return b"".join(hashlib.sha256(prefix).digest() for prefix in sorted(set(prefixes)))
