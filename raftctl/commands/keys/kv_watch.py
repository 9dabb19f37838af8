"""kv watch: the changes of a key or a prefix as they happen."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Annotated

from raftctl.actions.keys.coordination_support import requiring_coordination
from raftctl.actions.keys.key_watch import KeyWatch
from raftctl.advice import KEY, Advice, Command
from raftctl.cluster.models import KeyChange
from raftctl.commands.keys.kv import item_data
from raftctl.commands.options import argument, option
from raftctl.config.durations import parse_duration
from raftctl.deadline import timeout_means
from raftctl.errors import ExitCode, usage
from raftctl.output.reader import ending_with_reader
from raftctl.session import Session
from raftctl.text import printable, typed_bytes


@timeout_means(60.0, "How long to look for a node that can report changes")
def watch(
    session: Session,
    key: Annotated[str | None, argument("[KEY]", "Follow this key.")] = None,
    prefix: Annotated[str | None, option("--prefix P", "Follow all keys with this prefix.")] = None,
    after: Annotated[
        int | None, option("--after REVISION", "Print the changes after this revision, and not the present keys.", min=0)
    ] = None,
    count: Annotated[int | None, option("--count N", "Stop after this many keys and changes.", min=1)] = None,
    seconds: Annotated[str | None, option("--for TIME", "Stop after this time.")] = None,
) -> None:
    """Print the present keys, and then each change.

    Each line has the revision, put or delete, the key and the value. With -o json or -o jsonl, each line
    is a JSON document. If a node fails, the command continues at another one, and neither misses nor repeats
    a change. If no node has the changes any more, the exit code is 6.

    One revision can change several keys. With --after, --count finishes the last revision, so that the next
    command can continue after it. Without --after, the count is exact.
    """
    start = key if prefix is None else prefix
    if start is None or (key is not None and prefix is not None):
        raise usage("give either a key or --prefix", Command("kv watch", KEY))
    for_s = math.inf if seconds is None else parse_duration(seconds, "--for")
    if key is not None and key.endswith("/"):
        session.output.note(Advice("This follows one key. For all keys that begin with it", Command("kv watch", prefix=key)))
    with ending_with_reader(), requiring_coordination(session, "kv watch"):
        followed = KeyWatch(session, typed_bytes(start), is_prefix=prefix is not None, for_s=for_s)
        try:
            if after is None:
                _show_exactly(session, followed.from_now(), count or math.inf)
            else:
                _show_whole_revisions(session, followed.after(after), count or math.inf)
        except KeyboardInterrupt:
            session.exit_code = ExitCode.INTERRUPTED


def _show_whole_revisions(session: Session, revisions: Iterator[Iterator[KeyChange]], count: float) -> None:
    for changes in revisions:
        for change in changes:
            _show(session, change)
            count -= 1
        if count <= 0:
            return


def _show_exactly(session: Session, groups: Iterator[Iterator[KeyChange]], count: float) -> None:
    for changes in groups:
        for change in changes:
            count -= 1
            if count == 0 and next(changes, None) is not None:
                # First, so that the last JSON document has the warning.
                session.output.warn(_cut_after(change), always=session.output.stderr_takes_text)
            _show(session, change)
            if count == 0:
                return


def _cut_after(last: KeyChange) -> str:
    if last.is_listed:
        return "--count leaves out some of the present keys, which a later watch with --after may never print"
    return f"--count leaves out some changes of revision {last.revision}; to get them, continue with --after {last.revision - 1}"


def _show(session: Session, change: KeyChange) -> None:
    key = change.key_bytes.decode("utf-8", "backslashreplace")
    line = f"{change.revision}  {change.op:<6}  {key}"
    data = {"op": change.op, **item_data(change.key_bytes, change.value_base64 or b"", change.revision)}
    if change.value_base64 is None:
        data |= {"value_base64": None, "value": None}
    else:
        line += "  " + change.value_base64.decode("utf-8", "backslashreplace")
    session.output.show_one_of_many("kv-change", data | {"listed": change.is_listed}, printable(line), name=key)
