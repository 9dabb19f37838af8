"""The headers If-Match and If-None-Match: `*`, one entity tag or a list of them, strong or weak.

The tag of a key is its revision. A tag without quotes is also accepted, because users type tags
that way.
Source: RFC 9110 8.8.3 and 13.1.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from raft_engine.kv.commands import REVISION_MAX, Condition
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import Fields
from raft_engine.types.outcomes import RefusalCode

_ELEMENT: Final = re.compile(
    rb"[ \t,]*"  # blanks and empty elements
    rb'(?:(W/)?"([\x21\x23-\x7e\x80-\xff]*)"'  # either the mark of a weak tag, if any, and a quoted tag,
    rb"|([0-9a-f][0-9a-f-]*))"  # or a tag without quotes
    rb"[ \t]*(?:,|$)"  # the comma, or the end of the list
)
"""One tag of a list, up to its comma. The groups are the mark of a weak tag, a quoted tag, and a tag without quotes."""


class Tags(msgspec.Struct, frozen=True):
    """An If-Match or If-None-Match header. `is_any` is true if its value was `*`."""

    is_any: bool
    strong: frozenset[bytes] = frozenset()
    weak: frozenset[bytes] = frozenset()


class Preconditions(msgspec.Struct, frozen=True):
    """Both headers, each None if it was not sent. A `tag` of None means that the resource does not exist."""

    if_match: Tags | None = None
    if_none_match: Tags | None = None

    def match(self, tag: bytes | None) -> bool:
        """Return whether If-Match accepts the tag. A weak tag never matches, as the content may
        differ.
        """
        wanted = self.if_match
        if wanted is None:
            return True
        if tag is None:
            return False
        return wanted.is_any or tag in wanted.strong

    def none_match(self, tag: bytes | None) -> bool:
        """Return whether If-None-Match holds, that is, whether none of its tags matches this one."""
        unwanted = self.if_none_match
        if unwanted is None or tag is None:
            return True
        return not (unwanted.is_any or tag in unwanted.strong or tag in unwanted.weak)

    def allow(self, revision: int | None) -> bool:
        """Return whether a key at `revision` may be written. A revision of None means that the key
        does not exist.
        """
        tag = None if revision is None else b"%d" % revision
        return self.match(tag) and self.none_match(tag)

    def as_condition(self) -> Condition | None:
        """Return the equivalent condition for a log entry, or None if there is no equivalent condition."""
        wanted = self.if_match
        unwanted = self.if_none_match
        if wanted is None and unwanted is not None and unwanted.is_any:
            return Condition(absent=True)
        if unwanted is None and wanted is not None and len(wanted.strong) == 1:
            [tag] = wanted.strong
            # A number with fewer digits than the greatest revision is certain to be in range.
            if tag.isdigit() and len(tag) < len(str(REVISION_MAX)):
                return Condition(revision=int(tag))
        return None


def read_preconditions(fields: Fields) -> Preconditions | None:
    """Return the preconditions of a request, or None if the request has no preconditions.

    Raises:
        ProblemError: One of the headers is not a list of tags.
    """
    if fields.if_match is None and fields.if_none_match is None:
        return None
    return Preconditions(_tags(fields.if_match, "If-Match"), _tags(fields.if_none_match, "If-None-Match"))


def check_untagged(fields: Fields, method: str) -> None:
    """Check the preconditions for an existing resource without a tag.

    Such a resource is matched as if its tag were empty, so `If-Match: *` holds. `If-None-Match: *` requires that
    the resource does not exist, so it fails, except for GET and HEAD, which ignore it.

    Raises:
        ProblemError: A precondition does not hold. Nothing is changed.
    """
    preconditions = read_preconditions(fields)
    if preconditions is None:
        return
    unwanted = preconditions.if_none_match
    requires_absence = unwanted is not None and unwanted.is_any and method not in {"GET", "HEAD"}
    if requires_absence or not preconditions.match(b""):
        detail = "this resource has no entity tag"
        raise ProblemError(RefusalCode.PRECONDITION_FAILED.value, detail, hint="use `expect` for conditions")


def _tags(value: bytes | None, name: str) -> Tags | None:
    if value is None:
        return None
    if value.strip() == b"*":
        return Tags(is_any=True)
    strong: set[bytes] = set()
    weak: set[bytes] = set()
    at = 0
    while element := _ELEMENT.match(value, at):
        at = element.end()
        is_weak, quoted, unquoted = element.groups()
        tag = quoted if unquoted is None else unquoted
        if is_weak:
            weak.add(tag)
        else:
            strong.add(tag)
    unparsed = value[at:].strip(b" \t,")
    if unparsed or not (strong or weak):
        raise malformed(f"{name} is neither * nor a list of entity tags", 'send the ETag of a GET, as in "3"')
    return Tags(False, frozenset(strong), frozenset(weak))
