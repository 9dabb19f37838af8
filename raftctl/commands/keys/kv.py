"""The bundled key-value store: put, get, delete, list, usage."""

from __future__ import annotations

import binascii
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Annotated

from raft_engine.common.ttl_keys import TTL_MAX_S, TTL_MIN_S, TTL_RANGE, is_ttl_bookkeeping
from raftctl.actions.keys import held_locks
from raftctl.actions.keys.coordination_support import requiring_coordination
from raftctl.actions.keys.expiring_keys import with_ttl
from raftctl.actions.keys.key_changes import OWN_PREFIX
from raftctl.actions.keys.key_listing import Content, listed, pages_of, read_named
from raftctl.actions.keys.key_requests import new_call, pages, read_key
from raftctl.actions.keys.key_usage import read_usage
from raftctl.actions.roles import check_role
from raftctl.advice import KEY, Advice, Command, Placeholder
from raftctl.cluster.lock_holder import holder_in
from raftctl.cluster.models import KeyPage, Value, WriteReply
from raftctl.commands.options import ConsistencyOption, KeyArgument, argument, option
from raftctl.config.durations import parse_duration
from raftctl.config.paths import path_of
from raftctl.config.reading import STANDARD_INPUT, read_bytes
from raftctl.config.settings import Engine, OutputFormat
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.keys.calls import ForgottenError
from raftctl.keys.values import VALUE_BYTES_MAX, check_key
from raftctl.output.render import Page
from raftctl.output.tables import Column
from raftctl.session import Session
from raftctl.text import counted, printable, typed_bytes
from raftctl.views.key_ttls import TTL_COLUMNS, ttl_cells, ttl_fields
from raftctl.views.key_usage import usage_table

_TRY_FOR_S = 10.0
"""The default time for retries, which is long enough for an election and a slow disk. --timeout changes it."""
_FORMATS_WITH_TTLS = frozenset({OutputFormat.WIDE, OutputFormat.JSON})
"""JSON Lines is not among them, because such a listing is kept as a copy of the keys, which `kv import` reads."""
_LONGER = "with a longer --timeout, raftctl retries for longer"


@timeout_means(_TRY_FOR_S)
def put(
    session: Session,
    key: KeyArgument,
    value: Annotated[str | None, argument("[VALUE]", "Value; - reads stdin.")] = None,
    file: Annotated[Path | None, option("--file FILE", "Read the value from a file.")] = None,
    if_revision: Annotated[int | None, option("--if-revision N", "Write only if the key has this revision.", min=1)] = None,
    if_absent: Annotated[bool, option("--if-absent", "Write only if the key does not exist.")] = False,
    ttl: Annotated[str | None, option("--ttl TIME", "Delete the key after this time, from 1s to 24h.")] = None,
) -> None:
    """Write a value. It is durable on a quorum when the command returns.

    Each write with --ttl begins a new time. A write without --ttl makes the key permanent.
    """
    if if_absent and if_revision is not None:
        raise usage("--if-absent and --if-revision are mutually exclusive")
    ttl_s = None if ttl is None else _ttl_s(ttl, key)
    data = _value(value, file)
    _refuse_ttl_bookkeeping(key)
    _check_cluster_name(session)
    with nullcontext() if ttl_s is None else requiring_coordination(session, "kv put --ttl"):
        if session.flags.dry_run:
            _check_write(session, key, if_revision, if_absent=if_absent, ttl_s=ttl_s)
            plan = {"key": key, "bytes": len(data), **_ttl_field(ttl_s)}
            session.output.show(
                "plan", plan, [f"would write {len(data)} bytes to {printable(key)}{_ttl_words(ttl_s)}"], names=[key]
            )
            return
        if not if_absent:
            _guard_held_lock(session, key, if_revision, ttl_s)
        send = partial(session.engine.kv_put, typed_bytes(key), data, revision=if_revision, create=if_absent, ttl_s=ttl_s)
        _write(session, key, "written", send, ttl_s)


def _ttl_s(ttl: str, key: str) -> float:
    ttl_s = parse_duration(ttl, "--ttl", may_be_zero=True)
    if not TTL_MIN_S <= ttl_s <= TTL_MAX_S:
        raise usage(f"--ttl must be from {TTL_RANGE}", "for a permanent key, leave out --ttl")
    if typed_bytes(key).startswith(OWN_PREFIX):
        raise usage("the keys below raftctl/ cannot expire", "choose another key, or leave out --ttl")
    return ttl_s


def _refuse_ttl_bookkeeping(key: str) -> None:
    if is_ttl_bookkeeping(typed_bytes(key)):
        message = f"the nodes keep track of ttls in {printable(key)}; without it, keys would not expire"
        raise CtlError("refused", message, unchanged=True, hint="to make a key permanent, write it without --ttl")


def _ttl_field(ttl_s: float | None) -> dict[str, int]:
    return {} if ttl_s is None else {"ttl_ms": round(ttl_s * 1000)}


def _ttl_words(ttl_s: float | None) -> str:
    return "" if ttl_s is None else f", with a ttl of {ttl_s:g} s"


def delete_one(session: Session, key: str, if_revision: int | None) -> None:
    """Carry out `kv delete KEY`."""
    _refuse_ttl_bookkeeping(key)
    _check_cluster_name(session)
    # With --if-revision, a missing key is a failed condition, and not a deletion that is already done.
    found = read_key(session, typed_bytes(key)) if if_revision is None else None
    if if_revision is None and found is None:
        _show_nothing_to_delete(session, key)
    elif session.flags.dry_run:
        _check_write(session, key, if_revision)
        session.output.show("plan", {"key": key, "changed": True}, [f"would delete {printable(key)}"], names=[key])
    else:
        if found is None or holder_in(found.value) is not None:
            _guard_held_lock(session, key, if_revision)
        _write(session, key, "deleted", partial(session.engine.kv_delete, typed_bytes(key), revision=if_revision))


def _show_nothing_to_delete(session: Session, key: str) -> None:
    """Say that there is no such key, and advise `--prefix` if the key looks like one."""
    if session.flags.dry_run:
        text = f"would delete {printable(key)}, but there is no such key"
        session.output.show("plan", {"key": key, "changed": False}, [text], names=[key])
        return
    data = {"key": key, "revision": None, "log_id": None, "changed": False, "observed": True}
    session.output.show("kv-write", data, [f"nothing to delete: there is no key {printable(key)}"], names=[key])
    prefix = key.removesuffix("*")
    if prefix and key.endswith(("/", "*")):
        session.output.note(Advice("to delete all keys with this prefix", Command("kv delete", prefix=prefix)))


@timeout_means(_TRY_FOR_S)
def get(
    session: Session,
    keys: Annotated[list[str], argument("KEY...")],
    consistency: ConsistencyOption = "linearizable",
) -> None:
    """Print a value. Piped output is byte-exact.

    With -o json, an expiring key also has its ttl, about how much of it is left, and a lock's holder.

    Several keys are read at one revision, and are printed as by kv list. If some of them do not exist,
    the others are printed, and the exit code is 13.
    """
    _check_consistency(consistency)
    if len(keys) > 1:
        _get_several(session, list(dict.fromkeys(keys)), consistency)
    else:
        _get_one(session, keys[0], consistency)


def _get_several(session: Session, keys: list[str], consistency: str) -> None:
    named = [check_key(typed_bytes(key)) for key in keys]
    shows_ttls = session.settings.output in _FORMATS_WITH_TTLS
    found, revision = read_named(session, named, _content(session), consistency=consistency, timed=shows_ttls)
    missing = [key for key, page in zip(keys, found, strict=True) if not page.rows]
    if missing:
        session.exit_code = ExitCode.NOT_FOUND
        session.output.warn(f"there is no key {', '.join(map(printable, missing))}", always=session.output.stderr_takes_text)
    if revision is None:
        _warn_of_several_moments(session)
    page = KeyPage(
        [row for one in found for row in one.rows],
        expiring=[ttl for one in found for ttl in one.expiring or ()],
        limited=any(one.limited for one in found),
    )
    _show_pages(session, [page], lambda: {"missing": missing, "revision": revision}, only_expiring=False)


def _get_one(session: Session, key: str, consistency: str) -> None:
    try:
        found = session.engine.kv_get(typed_bytes(key), consistency=consistency, call=new_call(session))
    except CtlError as error:
        if error.code in {"no_leader", "no_quorum"}:
            error.add_hint("to read a value that may be outdated", Command("kv get", key, consistency="stale"))
        if error.code != "key_not_found":
            raise
        missing = CtlError(error.code, f"there is no key {key}", status=error.status)
        if key.endswith(("/", "*")) and session.settings.engine is not Engine.ETCD:
            missing.add_hint("to list the keys with this prefix", Command("kv list", key.rstrip("*")))
        raise missing from error
    if session.output.for_people:
        session.output.raw(found.value)
        return
    data = {} if session.settings.output is OutputFormat.NAME else _data_with_ttl(session, key, found, consistency)
    session.output.show("kv", data, [], names=[key])


def _data_with_ttl(session: Session, key: str, found: Value, consistency: str) -> dict[str, object]:
    """Return the JSON of `kv get`. The value is shown even if its ttl cannot be read."""
    try:
        found, ttl = with_ttl(session, typed_bytes(key), found, consistency)
    except CtlError as error:
        session.output.warn(f"it is not known whether {printable(key)} has a ttl: {error.message}")
        ttl = None
    return _data(key, found.value, found.revision) | ({} if ttl is None else ttl_fields(ttl, found.value))


@timeout_means(_TRY_FOR_S, "How long to wait for each page of keys")
def list_keys(
    session: Session,
    prefix: Annotated[str | None, argument("[PREFIX]", "List only keys with this prefix.")] = None,
    prefix_option: Annotated[str | None, option("--prefix P", "The same as PREFIX.")] = None,
    limit: Annotated[int | None, option("--limit N", "Maximum number of keys; default: all.", min=1)] = None,
    count: Annotated[bool, option("--count", "Print only the number of keys.")] = False,
    consistency: ConsistencyOption = "linearizable",
    expiring: Annotated[bool, option("--expiring", "List only keys with a ttl, and locks' holders.")] = False,
) -> None:
    """List keys and values, in byte order.

    The list shows the keys at one revision, which its JSON names. With --consistency stale, a long list
    is not of one moment. raftctl's own keys are listed only for a prefix that begins with raftctl.

    With -o name, no values are read. -o wide adds each ttl, and about how much of it is left. In JSON,
    a key with a ttl has "expiring": true.
    """
    _check_consistency(consistency)
    if count and limit is not None:
        raise usage("--count and --limit are mutually exclusive")
    if prefix is not None and prefix_option is not None:
        raise usage("give either PREFIX or --prefix")
    prefix = prefix or prefix_option or ""
    if count:
        number, revision = _count(session, typed_bytes(prefix), consistency, only_expiring=expiring)
        data = {"prefix": prefix, "count": number, "revision": revision}
        session.output.show("kv-count", data, [str(number)], names=[number])
    else:
        _show_keys(session, prefix, limit, consistency, only_expiring=expiring)


def _hides_own_keys(prefix: bytes) -> bool:
    """Return whether a prefix covers raftctl's own keys without asking for them."""
    return OWN_PREFIX.startswith(prefix) and not prefix.startswith(OWN_PREFIX.rstrip(b"/"))


def _count(session: Session, prefix: bytes, consistency: str, *, only_expiring: bool) -> tuple[int, int | None]:
    """Return the number of keys and its revision. The node counts them, unless that takes reads that writes come between."""
    hides_own = _hides_own_keys(prefix)
    if not only_expiring:
        total = next(pages(session, prefix, "count", consistency))
        if not hides_own:
            return total.count, total.applied if total.exact else None
        own = next(pages(session, OWN_PREFIX, "count", consistency))
        if total.exact and own.exact and total.applied == own.applied:
            return total.count - own.count, total.applied
    content: Content = "expiring" if only_expiring else "keys"
    with listed(session, prefix, content, consistency=consistency, hides_own=hides_own) as listing:
        if listing.revision is None:
            _warn_of_several_moments(session)
        return sum(len(page.rows) for page in pages_of(listing)), listing.revision


def _warn_of_several_moments(session: Session) -> None:
    warning = "with --consistency stale, these keys are not of one moment"
    session.output.warn(warning, always=session.output.stderr_takes_text)


def _content(session: Session) -> Content:
    """Return what the output format shows. Names and the narrow table need no ttls."""
    if session.settings.output is OutputFormat.NAME:
        return "keys"
    return "rows" if session.settings.output is OutputFormat.TABLE else "ttls"


def _show_keys(session: Session, prefix: str, limit: int | None, consistency: str, *, only_expiring: bool) -> None:
    with listed(
        session,
        typed_bytes(prefix),
        "expiring" if only_expiring else _content(session),
        limit=limit,
        consistency=consistency,
        timed=only_expiring or session.settings.output in _FORMATS_WITH_TTLS,
        hides_own=_hides_own_keys(typed_bytes(prefix)),
    ) as listing:
        if listing.revision is None:
            _warn_of_several_moments(session)

        def pages_with_remarks() -> Iterator[KeyPage]:
            key_count = 0
            has_warned = False
            for page in pages_of(listing):
                key_count += len(page.rows)
                if key_count == limit and not listing.is_complete and not has_warned:
                    has_warned = True
                    session.output.warn(f"the list ends after {counted(limit, 'key')} (--limit)")
                yield page
            if not key_count and prefix.endswith("*"):
                session.output.note("the prefix includes the *, because a prefix has no wildcards")

        def ending() -> dict[str, object]:
            return {"complete": listing.is_complete, "revision": listing.revision}

        _show_pages(session, pages_with_remarks(), ending, only_expiring=only_expiring)


def _show_pages(
    session: Session, key_pages: Iterable[KeyPage], ending: Callable[[], dict[str, object]], *, only_expiring: bool
) -> None:
    """Print keys in the output format. `ending` returns the fields that the JSON document has besides its items."""
    output_format = session.settings.output
    shows_ttls = only_expiring or output_format in _FORMATS_WITH_TTLS
    shows_values = not only_expiring or output_format is OutputFormat.WIDE

    def as_output(page: KeyPage) -> Page:
        if output_format is OutputFormat.NAME:
            return Page(names=_escaped_texts([row[0] for row in page.rows]))
        if session.output.for_people:
            return _table_page(page, shows_ttls=shows_ttls, shows_values=shows_values)
        return _json_page(page, shows_ttls=shows_ttls)

    columns = [Column("KEY"), Column("REVISION", right=True)]
    if shows_ttls:
        columns += TTL_COLUMNS
    if shows_values:
        columns.append(Column("VALUE"))
    session.output.show_pages("kv-list", columns, map(as_output, key_pages), ending)


def _table_page(page: KeyPage, *, shows_ttls: bool, shows_values: bool) -> Page:
    rows = page.rows
    columns: list[Sequence[str]] = [
        _escaped_texts([key for key, _value, _revision in rows]),
        [str(revision) for _key, _value, revision in rows],
    ]
    if shows_ttls:
        ttls = page.ttls()
        cells = [ttl_cells(ttls.get(key), value) for key, value, _revision in rows]
        columns += zip(*cells, strict=True)
    if shows_values:
        columns.append(_escaped_texts([value for _key, value, _revision in rows]))
    return Page(rows=list(zip(*columns, strict=True)))


def _json_page(page: KeyPage, *, shows_ttls: bool) -> Page:
    rows = page.rows
    ttls = page.ttls()
    items = [item_data(*row) for row in rows]
    if not ttls and not page.limited:
        return Page(items)
    for (key, value, _revision), item in zip(rows, items, strict=True):
        if key in ttls or page.limited:  # programs with a limited credential rely on the field in every row
            item["expiring"] = key in ttls
        if shows_ttls and key in ttls:
            item.update(ttl_fields(ttls[key], value))
    return Page(items)


@timeout_means(_TRY_FOR_S, "How long to wait for each page of keys")
def show_usage(
    session: Session,
    prefix: Annotated[str, argument("[PREFIX]", "Break down only the keys with this prefix.")] = "",
    consistency: ConsistencyOption = "linearizable",
) -> None:
    """Show the number and size of keys by prefix.

    The largest prefix comes first. To look inside it, pass it as PREFIX. A size covers the keys and
    their values, without the log and the overhead of the database. The sums are of one revision.
    """
    _check_consistency(consistency)
    found, revision = read_usage(session, typed_bytes(prefix), consistency)
    if revision is None:
        _warn_of_several_moments(session)
    data = {
        "prefix": prefix,
        "keys": found.keys,
        "size_bytes": found.size_bytes,
        "items": found.prefixes,
        "other": {"keys": found.other.keys, "size_bytes": found.other.size_bytes},
        "revision": revision,
    }
    table = usage_table(found, wide=session.settings.output is OutputFormat.WIDE)
    session.output.show("kv-usage", data, [table], items=found.prefixes, names=[one.prefix for one in found.prefixes])


def item_data(key: bytes, value: bytes, revision: int) -> dict[str, object]:
    """Return a key with its value and revision, as JSON output has it."""
    text = _text_if_utf8(key)
    if text is None:
        return _data(key.decode("utf-8", "replace"), value, revision) | {"key_base64": _base64(key)}
    return _data(text, value, revision)


def _data(key: str, value: bytes, revision: int) -> dict[str, object]:
    return {"key": key, "value_base64": _base64(value), "value": _text_if_utf8(value), "revision": revision}


def _escaped_texts(some: Sequence[bytes]) -> list[str]:
    """Return keys or values as text, with escapes for bytes that are not UTF-8."""
    try:
        return list(map(bytes.decode, some))
    except UnicodeDecodeError:
        return [one.decode("utf-8", "backslashreplace") for one in some]


def _check_cluster_name(session: Session) -> None:
    """Check `--confirm`. If the option is not given, no node has to be polled.

    Raises:
        CtlError: `--confirm` names another cluster.
    """
    if session.flags.confirm is not None:
        session.check_name(session.observe().cluster)


def _check_write(
    session: Session, key: str, if_revision: int | None, *, if_absent: bool = False, ttl_s: float | None = None
) -> None:
    """Check, for a dry run, what the leader checks when a write arrives. The read needs a quorum, as the write does.

    Raises:
        CtlError: The write would be refused now.
    """
    found = read_key(session, typed_bytes(key))
    leader = session.observe().leader_id
    check_role(session, "write", [leader] if leader else [], f"change {printable(key)}")
    revision = None if found is None else found.revision
    fails_if_absent = if_absent and found is not None
    fails_if_revision = if_revision is not None and if_revision != revision
    if fails_if_absent or fails_if_revision:
        state = "does not exist" if found is None else f"is at revision {revision}"
        raise CtlError("precondition_failed", f"the key {printable(key)} {state}", unchanged=True)
    if found is not None:
        held_locks.check_key(session, typed_bytes(key), if_revision, ttl_s)


def _guard_held_lock(session: Session, key: str, if_revision: int | None, ttl_s: float | None = None) -> None:
    """Check the key once the write has found a node, so that silent nodes are not waited for twice."""
    session.engine.caller.before_write = partial(held_locks.check_key, session, typed_bytes(key), if_revision, ttl_s)


def _value(value: str | None, file: Path | None) -> bytes:
    """Return the bytes to write: the argument VALUE, standard input if VALUE is `-`, or the contents of `--file`."""
    has_one_source = (value is None) != (file is None)
    if not has_one_source:
        raise usage("give a value or --file", Command("kv put", KEY, Placeholder("VALUE")))
    if value is not None and value != STANDARD_INPUT:
        return typed_bytes(value)
    try:
        source = STANDARD_INPUT if file is None else path_of(str(file), "--file", code="usage")
        return read_bytes(source, VALUE_BYTES_MAX)
    except FileNotFoundError as error:
        raise CtlError("not_found_here", f"there is no file {file}") from error
    except OSError as error:
        raise usage(f"{file or 'standard input'} cannot be used as a value: {error.strerror}") from error


def _write(session: Session, key: str, verb: str, send: Callable[..., WriteReply], ttl_s: float | None = None) -> None:
    """Send a write under one request id, and show the result. If its outcome is unknown, the error says how to check."""
    session.changes.check_with = Command("kv get", key)
    try:
        reply = send(call=new_call(session))
    except CtlError as error:
        if error.code == "unclear_answer":
            error.add_hint("then check with", session.changes.check_with)
        elif error.outcome_unknown:
            longer = "" if isinstance(error, ForgottenError) else _LONGER
            hint = Advice("the write may have taken effect; check with", session.changes.check_with, longer)
            raise CtlError(error.code, error.message, hint=hint, status=error.status, leader=error.leader) from error
        raise
    session.changes.seen()
    data = {"key": key, "revision": reply.revision, "log_id": reply.log_id, "changed": True, "observed": True}
    cluster = f" of cluster {printable(session.client.cluster)}" if session.client.cluster else ""
    line = f"{verb}: {printable(key)} (revision {reply.revision}{cluster}){_ttl_words(ttl_s)}"
    session.output.show("kv-write", data | _ttl_field(ttl_s), [line], names=[key])


def _check_consistency(word: str) -> None:
    if word not in {"linearizable", "lease", "stale"}:
        raise usage(f"--consistency {word} is not one of linearizable, lease, stale")


def _text_if_utf8(value: bytes) -> str | None:
    """Return the value as text, None if it is not UTF-8."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None


def _base64(value: bytes) -> str:
    return binascii.b2a_base64(value, newline=False).decode()
