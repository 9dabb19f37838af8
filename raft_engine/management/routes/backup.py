"""Backups over HTTP: create one, download it in parts, delete it.

A *whole* backup is finished before its download begins. A *streamed* backup is encoded during the download, and the
node keeps only the bytes near the reader's position, so earlier parts may be *gone*. Until the encoding reaches the
end, a stream's `sha256` is empty and its `size_bytes` is an estimate.

Source: RFC 9110 14 for the parts.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from raft_engine.api.backup import Backup
from raft_engine.api.backup_stream import BackupStream, PartGoneError
from raft_engine.common import replies
from raft_engine.common.system.pacer import is_reading
from raft_engine.lifecycle.uploaded_backup import Part
from raft_engine.management.convert import log_id_body
from raft_engine.management.endpoint import Call, Routes, acted
from raft_engine.management.kept_backups import KeptBackup
from raft_engine.management.leader_changes import repeat_backup
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.conditions import read_preconditions
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import Reply, json_reply
from raft_engine.management.routes.kv_replies import check_not_removed
from raft_engine.management.routes.ranges import wanted_range
from raft_engine.storage.backup_format import BackupDescription, file_name
from raft_engine.types.outcomes import RefusalCode, TriggerOutcome

_OCTETS: Final = "application/octet-stream"
_ENDLESS: Final = 2**62
"""Stands for the size of a stream while that size is unknown."""
_BEGIN_CODES: Final = (
    "busy",
    "backup_not_found",
    "no_leader",
    "no_quorum",
    "blank",
    "recovering",
    "snapshot_deferred",
    "precondition_failed",
    "raft_stopped",
    "shutting_down",
    "timed_out",
    "storage_failed",
)

routes: Final = Routes()


def _is_first_or_last(body: schema.NewClusterRequest) -> bool:
    """Return whether this part begins or completes a backup. A backup may have thousands of parts."""
    return body.offset == 0 or body.offset + len(body.data) == body.size_bytes


@routes.add(
    "PUT /v1/new-cluster",
    Role.ADMIN,
    "Upload part of a backup (at most 700 KiB) to an empty node. The last part starts a new cluster.",
    is_logged=_is_first_or_last,
    replies={200: replies.NewClusterReply},
    codes=("already_initialized", "precondition_failed", "would_lose", "storage_failed", "start_failed"),
)
async def new_cluster(call: Call, body: schema.NewClusterRequest) -> Reply:
    if body.offset + len(body.data) > body.size_bytes:
        raise malformed("the uploaded part extends past the backup's size_bytes")
    async with call.context.lifecycle_lock:
        call.context.check_expectation(body.expect)
        received = await call.context.node.take_backup(Part(body.checksum, body.size_bytes, body.offset, body.data))
    return json_reply(replies.NewClusterReply(received.received_bytes, received.cluster_id or None))


@routes.add(
    "POST /v1/backup",
    Role.OPERATE,
    "Create a backup of all acknowledged writes, and return its download id. Status 202 means the backup is unfinished.",
    query=("wait", "forward"),
    replies={200: replies.BackupReply, 202: replies.BackupReply},
    codes=_BEGIN_CODES,
)
async def begin(call: Call, body: schema.BackupRequest) -> Reply:
    return await _begin(call, body, as_stream=False)


@routes.add(
    "POST /v1/backup-stream",
    Role.OPERATE,
    "Begin a streamed backup, which must be downloaded in order. The size and checksum are sent near the end of the download.",
    query=("wait", "forward"),
    replies={200: replies.BackupReply, 202: replies.BackupReply},
    codes=_BEGIN_CODES,
)
async def begin_stream(call: Call, body: schema.BackupRequest) -> Reply:
    # Only the key-value store can be streamed. Any other state machine gets a whole backup.
    return await _begin(call, body, as_stream=call.context.node.has_store)


async def _begin(call: Call, body: schema.BackupRequest, *, as_stream: bool) -> Reply:
    """Begin a backup, and reply with its description if it is ready within the request's wait."""
    check_not_removed(call.context.node)
    call.context.check_expectation(body.expect)
    if as_stream:
        kept = await _begin_streamed(call, body)
    else:
        kept = await _begin_whole(call, body)
    backup = await kept.ready(call.wait_s)
    if backup is None:
        return json_reply(replies.BackupReply(id=kept.id, observed=False), 202)
    about = backup.description
    reply = replies.BackupReply(
        id=kept.id,
        observed=True,
        size_bytes=None if as_stream else backup.size_bytes,
        sha256=None if as_stream else backup.sha256,
        taken_at=about.taken_at,
        last_log_id=log_id_body(about.last_log_id),
        current=about.current,
    )
    return json_reply(reply)


async def _begin_streamed(call: Call, body: schema.BackupRequest) -> KeptBackup:
    context = call.context
    raft = context.raft()
    stream = partial(raft._stream_backup, context.node.store, stale=body.stale, skip_damaged=body.skip_damaged)  # noqa: SLF001 (not for applications)
    return await context.backups.begin(lambda name: repeat_backup(raft, partial(stream, backup_id=name)))


async def _begin_whole(call: Call, body: schema.BackupRequest) -> KeptBackup:
    raft = call.context.raft()
    if body.skip_damaged:
        raise malformed("skip_damaged needs the key-value store, and the route /v1/backup-stream")
    create = partial(raft.backup, stale=body.stale)
    return await call.context.backups.begin(lambda name: repeat_backup(raft, partial(create, backup_id=name)))


@routes.add(
    "GET /v1/backup/{id}",
    Role.OPERATE,
    "Download the backup, or a part of it with Range. The node keeps it until ten minutes after the last request.",
    query=("wait",),
    replies={200: _OCTETS, 206: _OCTETS, 304: ""},
    codes=("backup_not_found", "range_not_satisfiable", "recovering", "timed_out", "storage_failed"),
    has_tag=True,
)
async def fetch(call: Call) -> Reply:
    check_not_removed(call.context.node)
    kept = call.context.backups.find(call.path["id"])
    backup = await kept.ready(call.wait_s)
    if backup is None:
        hint = "repeat the request with a longer wait"
        raise ProblemError(
            RefusalCode.TIMED_OUT.value, "the backup is still being created", hint=hint, measured={"reading": is_reading()}
        )
    if isinstance(backup, BackupStream):
        return await _fetch_stream(call, kept, backup)
    return _fetch_whole(call, kept, backup)


def _fetch_whole(call: Call, kept: KeptBackup, backup: Backup) -> Reply:
    """Reply with a finished backup, or with the requested range of it. Its checksum is its entity tag."""
    tag = backup.sha256.encode()
    etag = (b"etag", b'"%b"' % tag)
    preconditions = read_preconditions(call.fields)
    if preconditions is not None and not preconditions.match(tag):
        detail = f"the backup is {backup.sha256}"
        raise ProblemError(RefusalCode.PRECONDITION_FAILED.value, detail, headers=(etag,))
    if preconditions is not None and not preconditions.none_match(tag):
        return Reply(304, headers=(etag,))
    size = backup.size_bytes
    part = wanted_range(call.fields, size, tag)
    headers = [etag, (b"accept-ranges", b"bytes"), _attachment(backup.description)]
    if part is None:
        headers.append((b"content-length", b"%d" % size))
        return Reply(200, b"", _OCTETS.encode(), tuple(headers), kept.read(range(size)))
    headers += _range_headers(part, b"%d" % size)
    return Reply(206, b"", _OCTETS.encode(), tuple(headers), kept.read(part))


async def _fetch_stream(call: Call, kept: KeptBackup, stream: BackupStream) -> Reply:
    """Reply with a streamed backup, or with a range of it."""
    is_fully_encoded = bool(stream.sha256)
    size_limit = stream.size_bytes if is_fully_encoded else _ENDLESS
    wanted = wanted_range(call.fields, size_limit, stream.sha256.encode())
    if wanted is None:
        return await _all_of_stream(kept, stream)
    return await _range_of_stream(kept, stream, wanted)


async def _all_of_stream(kept: KeptBackup, stream: BackupStream) -> Reply:
    await _read_before_reply(kept, range(1))  # fails if the beginning is gone
    return Reply(200, b"", _OCTETS.encode(), (_attachment(stream.description),), kept.read(range(_ENDLESS)))


async def _range_of_stream(kept: KeptBackup, stream: BackupStream, wanted: range) -> Reply:
    """Reply with as much of the requested range as one read gives."""
    data = await _read_before_reply(kept, wanted)
    headers = [_attachment(stream.description)]
    part = wanted[: len(data)]
    tag = stream.sha256.encode()  # it may have become known during the read
    size = b"%d" % stream.size_bytes
    is_fully_encoded = bool(tag)
    if is_fully_encoded:
        headers.append((b"etag", b'"%b"' % tag))
        headers += _range_headers(part, size)
    else:
        headers.append((b"x-raft-estimated-size", size))
        headers += _range_headers(part, total_size=b"*")
    return Reply(206, b"", _OCTETS.encode(), tuple(headers), kept.read(part, data))


async def _read_before_reply(kept: KeptBackup, wanted: range) -> bytes:
    """Read a part of a stream before the reply begins, so that a part that is gone can still be refused with a status."""
    try:
        return await kept.part(wanted)
    except PartGoneError as error:
        raise ProblemError("backup_not_found", error.message, hint="create a new backup") from error


def _range_headers(part: range, total_size: bytes) -> list[tuple[bytes, bytes]]:
    """Return the headers that describe a part of a backup. `total_size` is `*` if it is not known."""
    return [
        (b"content-length", b"%d" % len(part)),
        (b"content-range", b"bytes %d-%d/%b" % (part.start, part.stop - 1, total_size)),
    ]


def _attachment(about: BackupDescription) -> tuple[bytes, bytes]:
    return b"content-disposition", b'attachment; filename="%b"' % file_name(about).encode()


@routes.action("DELETE /v1/backup/{id}", Role.OPERATE, "Release a backup, so that the node can free its space.")
async def drop(call: Call) -> Reply:
    backup_id = call.path["id"]
    was_there = await call.context.backups.drop(backup_id)
    detail = "the backup was deleted" if was_there else "the node had no such backup"
    return acted(call, "drop_backup", {"id": backup_id}, TriggerOutcome(changed=was_there, observed=True, detail=detail))
