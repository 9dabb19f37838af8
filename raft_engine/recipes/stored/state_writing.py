"""Encodes the state of a `Replicated` object, for snapshots and digests.

The version of the state (state.py) decides the encoding. From version 3 on, `State.is_exact` is true, and from
version 4 on, `State.is_recorded` is true as well.

**The state, versions 1 and 2**

The state is a msgpack map of the class's attributes and `versions`. Once there are sessions, the map also has
`-sessions`. All dicts and sets are sorted, and a reader takes the types from the annotations.

A digest covers this map. A snapshot is the map with one more key, `-exact`, for the members that can read
version 3. That key holds a whole snapshot of version 3, as an array of pieces.

If the map cannot hold some value of the state, snapshots and digests use version 3 instead.

**The state, version 3**

This encoding is exact: it keeps all types and the order of dicts.

A snapshot is the bytes `c1 03`, followed by frames. A frame is a 4-byte big-endian length and a msgpack
array of tokens (values/exact.py). The frames hold `-versions`, `-sessions` and then the attributes. Each of these
is written as its name, its annotation as text, and its value.

A digest covers the same frames, but with empty annotations and without the unannotated attributes.

The claims of a queue have no value of their own. They are in `Shared.dicts`, under a NUL character,
`claims/` and the queue's name. Each claim is stored as `token: [item, attempt, index of its last change,
ttl_ms]`. A released claim is stored under the negated token.

**The state, version 4**

A snapshot begins with `c1 04`, and has two further values, each as msgpack. Classes of the engine have
names that begin with `raft.`.

A lease is identified by the index of the entry that created or renewed it.

    value      field       content
    -programs  encoded     Every program that was announced, by id
               of_members  The id of each member's program
               attributes  The attributes whose initial value is settled
    -leases    noted       The index of the latest entry `-time`, which records the ages of the leases
               ages        The age of each lease in milliseconds
               waiters     For each lock, the lease of each waiter, by `process/ttl_ms`

From this version on, a digest covers one line for each value, with its name and the hash that
values/digest.py defines. A digest leaves out the results in the sessions, and the attributes that the node's class
lacks.

**The state, version 5**

A snapshot begins with `c1 05`, and has these further fields.

    value      field       content
    -programs  code        The hash of each member's source text
               expected    The program that was given to `prepare_deploy`
    a program  held        The attributes of a new object that the program does not otherwise list
               unstorable  The attributes of a new object that cannot be stored
               indirect    Pairs of a command and an attribute that it changes only in a helper function

**The sessions**

`-sessions` is the msgpack `[[session, floor, {number: result}], …]`, with the least recently used
session first. A client numbers its commands, and has received every result below its `floor`. A stored
result is the encoded return value, the name of the exception that was raised, or nil. If the call was
encoded by values/exact.py, the exception's name has the form `module:name`.
"""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from raft_engine.recipes.definition import attributes
from raft_engine.recipes.stored.state import EXACT, MAGIC, State
from raft_engine.recipes.values.digest import Frozen, digest_lines
from raft_engine.recipes.values.exact import CannotKeep, Purpose, Reader, Writer
from raft_engine.recipes.values.plain import encode_in_slices

SESSIONS: Final = "-sessions"
VERSIONS: Final = "-versions"
PROGRAMS: Final = "-programs"
LEASES: Final = "-leases"
EXACT_FORM: Final = "-exact"
NOT_VERSION_2: Final = (TypeError, ValueError, OverflowError, RecursionError, AttributeError, msgspec.MsgspecError)
"""The errors that mean that version 2 cannot hold a value."""


@contextlib.contextmanager
def _without_collections() -> Iterator[None]:
    """Pause the garbage collector. The many short-lived objects of an encoding would make the
    collector visit the whole state, and no other thread could run meanwhile.
    """
    was_enabled = gc.isenabled()
    # If the collector is off, another thread may be about to switch it on again. Switching it off
    # after that would leave it off for good.
    if was_enabled:
        gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@_without_collections()
def snapshot(state: State) -> Iterator[bytes]:
    """Encode the state now. The iterator first decodes the snapshot as a check, and raises if
    that fails.
    """
    writer = _writer(state)
    values = {**_engine_values(state, state.sessions.to_bytes()), **state.values()}
    # The attributes that only other versions of the class have are passed on unchanged.
    of_other_versions = {name: value for name, (_annotation, value) in state.foreign.items() if name not in values}
    write_values(state, writer, values | of_other_versions, with_types=True)

    # A state of version 1 or 2 is encoded in version 3 (`EXACT`), and then wrapped for the older members.
    encoded_version = max(state.version, EXACT)
    exact_chunks = [MAGIC + bytes([encoded_version]), *writer.finish()]
    chunks = exact_chunks if state.is_exact else _wrapped_in_version_2(state, exact_chunks)
    return _read_back(state, writer, chunks, is_version_3=encoded_version == EXACT)


def _writer(state: State) -> Writer:
    """Return a writer of the exact encoding. Version 3 names classes by other rules than the later versions."""
    if state.is_recorded:
        return Writer(state.tracker.names, Purpose.SNAPSHOT)
    return Writer(state.names_of_version_3, Purpose.VERSION_3)


def _wrapped_in_version_2(state: State, exact_chunks: list[bytes]) -> list[bytes]:
    """Return a snapshot of version 2 that has the exact snapshot under the key `-exact`."""
    try:
        return [*encode_in_slices({**_version_2(state), EXACT_FORM: exact_chunks})]
    except NOT_VERSION_2:
        return exact_chunks  # no member of version 2 can run with this state anyway


def _read_back(state: State, writer: Writer, chunks: list[bytes], *, is_version_3: bool) -> Iterator[bytes]:
    """Check that the frames of `writer` can be decoded, and then yield the chunks."""
    with _without_collections():
        reader = Reader(writer.names, checked_writer=writer, is_old=is_version_3)
        for _ in reader.read(writer.frames):
            # `reader.foreign` lists the values that this program cannot rebuild. Such values are expected
            # only if the state holds attributes of another version of the class.
            if reader.foreign and not state.foreign:
                _value, problem = reader.foreign[0]
                raise ValueError(problem)
    yield from chunks


@_without_collections()
def content(state: State, parts: dict[str, str]) -> Iterator[bytes]:
    """Return the bytes that members compare.

    From version 4 on, reading them puts the digest of each attribute into `parts`.
    """
    if state.is_recorded:
        return _content_from_version_4(state, parts)
    if state.is_exact:
        return _content_of_version_3(state)
    with contextlib.suppress(*NOT_VERSION_2):
        chunks = [*encode_in_slices(_version_2(state))]
        return iter(chunks)
    return _content_of_version_3(state)  # version 2 cannot hold this state


def _content_of_version_3(state: State) -> Iterator[bytes]:
    # raftctl may compare this digest with that of a member of 0.3.0, so it must have the same form.
    sessions = state.sessions.to_bytes()
    writer = _writer(state)
    write_values(state, writer, {**_engine_values(state, sessions), **state.declared()}, with_types=False)
    return iter(writer.finish())


def _content_from_version_4(state: State, parts: dict[str, str]) -> Iterator[bytes]:
    sessions = state.sessions.to_bytes()
    values = _engine_values(state, _without_results(sessions)) | state.declared()
    return digest_lines({name: Frozen(value) for name, value in values.items()}, parts)


def _without_results(sessions: bytes) -> bytes:
    """Return the encoded sessions without their results, which depend on the version of the class that computed them."""
    rows = msgspec.msgpack.decode(sessions)
    return msgspec.msgpack.encode([(session, floor, list(results.keys())) for session, floor, results in rows])


def _engine_values(state: State, sessions: bytes) -> dict[str, Any]:
    """Return the parts of the state that are not attributes."""
    own = {VERSIONS: tuple(sorted(state.versions.items())), SESSIONS: sessions}
    if state.is_recorded:
        own[PROGRAMS] = msgspec.msgpack.encode(state.programs)
        own[LEASES] = msgspec.msgpack.encode(state.leases.recorded)
    return own


def write_values(state: State, writer: Writer, values: dict[str, Any], *, with_types: bool) -> None:
    """Write the name, the annotation and the value of each item. Without `with_types`, the annotation is empty."""
    for name, value in values.items():
        if name in state.types:
            annotation = attributes.describe(state.types[name])
        else:
            annotation, _value = state.foreign.get(name, ("", None))
        writer.write(name)
        writer.write(annotation if with_types else "")
        try:
            writer.write(value)
        except CannotKeep as error:
            raise CannotKeep(f"{state.owner}.{name}: {error}") from None


def _version_2(state: State) -> dict[str, Any]:
    """Return the state as the map of version 2.

    That map stores the members' versions under the key `versions`. If the application has a dict of that
    name, the two are merged.
    """
    plain = state.declared()
    of_application = plain.get("versions")
    plain["versions"] = {**of_application, **state.versions} if isinstance(of_application, dict) else state.versions
    if len(state.sessions):
        plain[SESSIONS] = state.sessions.to_bytes()
    return plain
