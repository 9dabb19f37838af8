"""Encodes the state of a `Replicated` object, for snapshots and digests.

Every snapshot has the encoding of version 5, even while an earlier log is replayed. `-versions` then names the version of
the state. old_snapshots.py specifies the encodings 1 to 3.

**A snapshot**

A snapshot is the bytes `c1 05`, followed by frames. A frame is a 4-byte big-endian length and a msgpack
array of tokens (values/exact.py), which keep all types and the order of dicts. The frames hold `-versions`, `-sessions`,
`-programs`, `-leases` and then the attributes. Each of these is written as its name, its annotation as text, and its value.
The annotation of a name with a leading underscore is written as an empty text.
Classes of the engine have names that begin with `raft.`.

`-programs` and `-leases` are msgpack. A lease is identified by the index of the entry that created or renewed it.
A snapshot of version 4 begins with `c1 04`, and lacks the fields with a star.

    value      field        content
    -programs  encoded      Every program that was announced, by id
               of_members   The id of each member's program
               attributes   The attributes whose initial value is settled
               code*        The hash of each member's source text
               expected*    The program that was given to `prepare_deploy`
    a program  held*        The attributes of a new object that the program does not otherwise list
               unstorable*  The attributes of a new object that cannot be stored
               indirect*    Pairs of a command and an attribute that it changes only in a helper function
               declared*, fingerprints*, equivalent*, retired*    Since 0.10 (`Program`); 0.9.0 keeps them only in `encoded`
    -leases    noted        The index of the latest entry `-time`, which records the ages of the leases
               ages         The age of each lease in milliseconds
               waiters      For each lock, the lease of each waiter, by `process/ttl_ms`

A retired attribute whose value is gone has the annotation `-retired` and the value nil.

The claims of a queue have no value of their own. They are in `Shared.dicts`, under a NUL character,
`claims/` and the queue's name. Each claim is stored as `token: [item, attempt, index of its last change,
ttl_ms]`. A released claim is stored under the negated token.

**A digest**

A digest covers one line for each value, with its name and the hash that values/digest.py defines. It leaves out the
results in the sessions, the attributes that the node's class lacks, and those that a program in force has retired.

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
from raft_engine.recipes.definition.program import Programs
from raft_engine.recipes.stored.state import MAGIC, TRACKED, State
from raft_engine.recipes.values.digest import Frozen, digest_lines
from raft_engine.recipes.values.exact import CannotKeep, Purpose, Reader, Writer

SESSIONS: Final = "-sessions"
VERSIONS: Final = "-versions"
PROGRAMS: Final = "-programs"
LEASES: Final = "-leases"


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
    writer = Writer(state.tracker.names, Purpose.SNAPSHOT)
    values = {**_engine_values(state, state.sessions.to_bytes(), state.programs), **state.values()}
    # The attributes that only other versions of the class have are passed on unchanged.
    of_other_versions = {name: value for name, (_annotation, value) in state.foreign.items() if name not in values}
    write_values(state, writer, values | of_other_versions)
    return _read_back(state, writer, [MAGIC + bytes([TRACKED]), *writer.finish()])


def _read_back(state: State, writer: Writer, chunks: list[bytes]) -> Iterator[bytes]:
    """Check that the frames of `writer` can be decoded, and then yield the chunks."""
    with _without_collections():
        reader = Reader(writer.names, checked_writer=writer)
        for _ in reader.read(writer.frames):
            # `reader.foreign` lists the values that this program cannot rebuild. Such values are expected
            # only if the state holds attributes of another version of the class.
            if reader.foreign and not state.foreign:
                _value, problem = reader.foreign[0]
                raise ValueError(problem)
    yield from chunks


@_without_collections()
def content(state: State, parts: dict[str, str]) -> Iterator[bytes]:
    """Return the bytes that members compare. Reading them puts the digest of each attribute into `parts`."""
    programs = state.programs
    if programs.expected is not None:  # a member of 0.9.0 stores only this part, and may have passed it on
        programs = msgspec.structs.replace(programs, expected=programs.expected.without_edits())
    compared = {name: value for name, value in state.declared().items() if name not in state.programs.retired}
    values = _engine_values(state, _without_results(state.sessions.to_bytes()), programs) | compared
    return digest_lines({name: Frozen(value) for name, value in values.items()}, parts)


def _without_results(sessions: bytes) -> bytes:
    """Return the encoded sessions without their results, which depend on the version of the class that computed them."""
    rows = msgspec.msgpack.decode(sessions)
    return msgspec.msgpack.encode([(session, floor, list(results.keys())) for session, floor, results in rows])


def _engine_values(state: State, sessions: bytes, programs: Programs) -> dict[str, Any]:
    """Return the parts of the state that are not attributes."""
    return {
        VERSIONS: tuple(sorted(state.versions.items())),
        SESSIONS: sessions,
        PROGRAMS: msgspec.msgpack.encode(programs),
        LEASES: msgspec.msgpack.encode(state.leases.recorded),
    }


def write_values(state: State, writer: Writer, values: dict[str, Any]) -> None:
    """Write the name, the annotation and the value of each item."""
    for name, value in values.items():
        if name in state.types and not attributes.is_private(name):  # 0.9.0 would take a private one for another version's
            annotation = attributes.describe(state.types[name])
        else:
            annotation, _value = state.foreign.get(name, ("", None))
        writer.write(name)
        writer.write(annotation)
        try:
            writer.write(value)
        except CannotKeep as error:
            raise CannotKeep(f"{state.owner}.{name}: {error}") from None
