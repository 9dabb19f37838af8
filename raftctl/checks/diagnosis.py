"""What the rules of `raftctl doctor` are given, and what they return."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from raft_engine.common.run_record import RunSummary
from raftctl.advice import Advice, Hint
from raftctl.checks.findings import Finding
from raftctl.cluster.etcd_vitals import Vitals
from raftctl.cluster.models import Certificate, Client, NodeSettings, RetiredList
from raftctl.cluster.observation import Observation
from raftctl.credentials.renewal import FOLDER


class Severity(enum.StrEnum):
    """Ordered from harmless to worst."""

    INFO = "info"
    WARN = "warn"
    BAD = "bad"


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True):
    """One problem. `node` None: the cluster as a whole, or this machine. `fix`: a command, or what
    to do.
    """

    rule: str = ""
    severity: Severity
    node: int | None = None
    evidence: str
    fix: Hint = ""
    about: str = ""
    """The id of the run, or the code of the alarm, that the finding reports."""

    @property
    def advice(self) -> Advice:
        """The fix, in steps."""
        return Advice(self.fix)


class Clock(msgspec.Struct, frozen=True):
    """How far the clock of a node is ahead of ours, in seconds: a range, as replies carry whole
    seconds only.
    """

    ahead_min_s: float
    ahead_max_s: float


class DoctorInput(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that the rules examine.

    `before` and `now`: two polls a moment apart. Without time for a second one they are the same,
    `has_two_polls` is false, and rules that compare them are skipped. `token_mode`: permissions of
    the token file, None: there is none. `ending_certificates`: those of raftctl itself that should
    be renewed, each with its file and its end. `authorities`: those that raftctl itself trusts, if
    the context names them. `certificate_folder`: where `raftctl cert` renews those of the cluster.
    `is_local`: `raftctl dev up` starts the nodes. `unfinished_runs`:
    unfinished runbooks on this cluster in the journals of this machine, with the commands that end
    them.
    """

    before: Observation
    now: Observation
    has_two_polls: bool = True
    context: str | None = None
    endpoints: Sequence[str] = ()
    are_endpoints_typed: bool = False
    """Whether they come from an option or a variable, even if a context is named, too."""
    clocks: Mapping[int, Clock] = {}
    token_path: str = ""
    token_mode: int | None = None
    ending_certificates: Sequence[tuple[str, Path, float]] = ()
    authorities: Sequence[Certificate] = ()
    certificate_folder: Path = Path(FOLDER)
    version: str = ""
    is_local: bool = False
    known_cluster: str = ""
    """The id of the cluster that the context has reached."""
    lost_cluster: str = ""
    """The id of the context's earlier cluster, if the present one began empty in its place."""
    living_cluster: Finding | None = None
    """Why `init` would refuse the empty nodes: a running cluster has them as members."""
    unfinished_runs: Mapping[str, Advice] = {}
    etcd: Vitals = msgspec.field(default_factory=Vitals)
    run: RunSummary | None = None
    """The runbook that the cluster knows to be at work, or to have stopped."""
    lock_left_s: float | None = None
    """How long the lock of a running one lasts unless it is renewed; None: it cannot be read."""
    backup_problem: str = ""
    """What is wrong with the last recorded backup; empty: nothing."""
    settings: Mapping[int, NodeSettings | None] = {}
    """Those of each node that answers; None: its version does not report them."""
    has_tokens_file: Mapping[int, bool] = {}
    """Whether a node uses the tokens in `certificate_folder`, as far as that is known."""
    own_clients: Sequence[Client] = ()
    """Those in that file."""
    latest_certificates: Mapping[int, tuple[str, Path]] = {}
    """When the certificate of each node in `certificate_folder` begins, as RFC 3339, and where its key is."""
    revoked_names: frozenset[str] = frozenset()
    """The owners that lost a credential, according to the audit logs."""
    retired: Mapping[int, RetiredList] = {}


Rule = Callable[[DoctorInput], Iterator[Diagnosis]]
