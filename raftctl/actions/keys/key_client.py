"""Makes the client for keys from the settings of a command that may run for months."""

from __future__ import annotations

from raftctl.advice import see
from raftctl.error_codes import meaning_of
from raftctl.errors import CtlError
from raftctl.keys.calls import Caller
from raftctl.keys.endpoints import Endpoints
from raftctl.keys.store import Store
from raftctl.keys.threads import ThreadDriver
from raftctl.session import Session


def store_of(session: Session) -> Store:
    """Return a blocking client of the endpoints, and of the members that the last poll has found.

    Raises:
        CtlError: The settings are invalid, or the endpoints belong to different clusters.
    """
    engine = session.engine
    http = engine.http
    urls = engine.polled_urls()
    answering = [url for url, has_answered in urls.items() if has_answered] or [*urls]

    def find_cluster() -> str:
        session.deadline.begin(2 * http.request_timeout_s)  # a poll may take half of the time that is left
        observed = engine.observe()
        is_refused = any(row.error and meaning_of(row.error.code).is_lasting for row in observed.nodes)
        if not is_refused and not any(status.cluster_id for status in observed.statuses):
            message = "another cluster has answered, but no node says whether it has replaced the expected one"
            raise CtlError("unreachable", message, hint=see("status"))
        return engine.cluster_id

    caller = Caller(
        ThreadDriver(),
        Endpoints(answering, spares=[url for url in urls if url not in answering]),
        http.access,
        attempt_s=http.request_timeout_s,
        cluster=engine.cluster_id,
        find_cluster=find_cluster,
        write_headers=http.audit_headers("/v1/kv"),
        timeout_option="--timeout",
        read_only=http.read_only,
        verbose=http.verbose,
    )
    return Store(caller, session.timeout_s)
