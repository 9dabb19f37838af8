"""support-bundle: one archive with what a colleague needs to understand the state of a cluster.

The archive holds only replies without secrets or stored values. The archive has none of raftctl's own
configuration, because the commands of a driver may contain passwords.
"""

from __future__ import annotations

import io
import sys
import tarfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, NamedTuple

from raftctl import __version__
from raftctl.actions.reports.node_reports import Reports, read_records
from raftctl.advice import Advice
from raftctl.cluster.history import merged
from raftctl.cluster.models import AuditLines
from raftctl.cluster.observation import Observation
from raftctl.commands.observe.doctor import diagnosis
from raftctl.commands.options import argument
from raftctl.config.paths import path_of
from raftctl.credentials.secret_files import NewFile, check_absent, write
from raftctl.deadline import timeout_means
from raftctl.errors import usage
from raftctl.output.document import as_text, now, with_advice
from raftctl.session import Session
from raftctl.text import counted, human_bytes, node_list, printable
from raftctl.views.cluster import cluster_data

_OTHER_NAME = "name another file"


@timeout_means(10.0, "Time limit for collecting each item")
def support_bundle(
    session: Session,
    file: Annotated[
        Path | None, argument("[FILE]", "The archive, or - for stdout; default: raftctl-support-TIME.tar.gz.")
    ] = None,
) -> None:
    """Collect status, doctor, history, settings and metrics in an archive.

    The archive has no tokens, private keys or stored values. It does have addresses, client names, and
    the texts given with --reason. Anything that cannot be collected is listed in the output
    and in manifest.json.
    """
    folder = f"raftctl-support-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    path = Path(f"{folder}.tar.gz") if file is None else path_of(str(file), "FILE", code="usage")
    is_piped = str(path) == "-"
    if is_piped and sys.stdout.isatty():
        raise usage("cannot write an archive to a terminal (- means standard output)", "name a file, or use a pipe")
    check_absent([] if is_piped else [path], _OTHER_NAME)
    session.warns_of_credentials = False  # the diagnosis in the archive reports these problems
    observed = session.client.observe()
    parts, missing = _collect(session, observed)
    nodes = [status.node_id for status in observed.statuses]
    manifest = {"raftctl": __version__, "taken_at": now(), "nodes": nodes, "files": sorted(parts), "missing": missing}
    archive = _archive(folder, {"manifest.json": manifest, **parts})
    if not is_piped:
        write([NewFile(path, archive)], hint=_OTHER_NAME, dry_run=session.flags.dry_run)
    for sentence in missing:
        session.output.warn(sentence)
    if is_piped and not session.flags.dry_run:
        session.output.raw(archive)
        return
    contents = f"{counted(len(parts) + 1, 'file')}, {human_bytes(len(archive))}, from {node_list(nodes)}"
    line = f"{'would write' if session.flags.dry_run else 'written:'} {printable(str(path))} ({contents})"
    session.output.show("support-bundle", {"file": str(path), **manifest}, [session.output.prose(line)], names=[path])


def _archive(folder: str, parts: Mapping[str, object]) -> bytes:
    """Return a compressed tar file with the parts in one directory. A part that is not bytes is written as JSON."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, part in parts.items():
            data = part if isinstance(part, bytes) else f"{as_text(with_advice(part, Advice))}\n".encode()
            member = tarfile.TarInfo(f"{folder}/{name}")
            member.size = len(data)
            member.mtime = int(time.time())
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()


def _without_keys(log: AuditLines) -> AuditLines:
    """Return an audit log without the names of stored keys.

    An import writes a large value in a request of its own. The path of that request, which is audited, has the key.
    """
    lines = []
    for line in log.items:
        names_key = str(line.get("path")).startswith("/v1/kv/")
        lines.append(line | {"path": "/v1/kv/…"} if names_key else line)
    return AuditLines(tuple(lines), log.complete)


def _silent_nodes(observed: Observation) -> list[str]:
    """Return a sentence for each node that does not answer at all. `Reports` words them, and no request is sent."""
    return Reports(observed, "report", lambda _nodes: {}).missing


class _Collected(NamedTuple):
    """The content of each file by its name in the archive, and a sentence for everything that could not be collected."""

    parts: dict[str, object]
    missing: list[str]


def _collect(session: Session, observed: Observation) -> _Collected:
    """Collect the files of the archive. Each step gets the whole `--timeout`."""
    parts: dict[str, object] = {"status.json": cluster_data(observed)}
    session.deadline.restart()
    parts["doctor.json"] = diagnosis(session)
    silent = _silent_nodes(observed)
    if observed.is_etcd:
        session.deadline.restart()
        parts["history.json"] = merged([], read_records(session, [status.node_id for status in observed.of_members]))
        not_on_etcd = "etcd reports no settings; its metrics are at /metrics of each member"
        return _Collected(parts, [*silent, not_on_etcd])
    of_nodes = _collect_from_nodes(session, observed)
    return _Collected(parts | of_nodes.parts, [*silent, *of_nodes.missing])


def _collect_from_nodes(session: Session, observed: Observation) -> _Collected:
    """Collect the history, and the reports of each raft_engine node that answers."""
    client = session.engine
    answering = Observation(nodes=tuple(node for node in observed.nodes if node.status is not None))
    session.deadline.restart()
    logs = Reports(answering, "history", client.audit_lines)
    missing = list(logs.missing)
    records = read_records(session, sorted(logs.found))
    parts: dict[str, object] = {"history.json": merged((log.items for log in logs.found.values()), records)}
    for node, log in logs.found.items():
        parts[f"node-{node}/audit.json"] = _without_keys(log)
    requests: dict[str, Callable[[Sequence[int]], Mapping[int, object]]] = {
        "settings.json": client.settings,
        "retired.json": client.retired,
        "metrics.txt": client.metrics,
    }
    for name, ask in requests.items():
        session.deadline.restart()
        reports = Reports(answering, name, ask)
        missing += reports.missing
        for node, report in reports.found.items():
            parts[f"node-{node}/{name}"] = report
    return _Collected(parts, missing)
