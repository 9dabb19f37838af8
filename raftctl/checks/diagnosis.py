"""What the rules of `raftctl doctor` are given, and what they return."""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from raft_engine.common.run_record import RunSummary
from raftctl.advice import Advice, Hint
from raftctl.checks.findings import Finding
from raftctl.cluster.etcd_vitals import Vitals
from raftctl.cluster.models import Certificate, Client, NodeSettings, RetiredList, Space
from raftctl.cluster.observation import Observation
from raftctl.credentials.renewal import FOLDER


class Severity(enum.StrEnum):
    """The severity of a problem, ordered from harmless to worst."""

    INFO = "info"
    WARN = "warn"
    BAD = "bad"


class Diagnosis(msgspec.Struct, frozen=True):
    """One problem. `node` is None for a problem of the whole cluster or of this machine. `fix` says
    what to do.
    """

    severity: Severity
    evidence: str
    fix: Hint = ""
    node: int | None = None
    rule: str = ""
    about: str = ""
    """The id of the run, or the code of the alarm, that the finding reports."""
    likely_steps: int | None = None
    """How many steps of `fix` are for the likely cause, if the steps after them are for other causes."""

    @property
    def advice(self) -> Advice:
        """The fix, in steps."""
        return Advice(self.fix)

    @property
    def likely_advice(self) -> Advice:
        return Advice(*self.advice.steps[: self.likely_steps])


class Clock(msgspec.Struct, frozen=True):
    """How many seconds a node's clock is ahead of this machine's. The value is a range, as replies carry
    whole seconds only.
    """

    ahead_min_s: float
    ahead_max_s: float

    @property
    def skew_s(self) -> float:
        """The value of the range that is closest to zero."""
        if self.ahead_min_s > 0:  # the node's clock is certainly ahead
            return self.ahead_min_s
        if self.ahead_max_s <= 0:  # it is certainly not ahead
            return self.ahead_max_s
        return 0.0


class LostTimer(msgspec.Struct, frozen=True):
    """A timer that no member runs any more. `node` is None if the directory does not record where the timer runs."""

    name: str
    node: int | None
    has_token: bool


class Leftovers(msgspec.Struct, frozen=True):
    """What removed nodes have left behind.

    Attributes:
        nodes: The URLs of the removed nodes that still answer.
        timers: The timers that ran on removed nodes, or that the machines of members have lost.
        folder: The certificate directory whose records have shown these leftovers.
    """

    nodes: Mapping[int, str] = {}
    timers: Sequence[LostTimer] = ()
    folder: Path = Path(FOLDER)


class DoctorInput(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that the rules examine."""

    before: Observation
    """The first of two polls that are a moment apart."""
    now: Observation
    """The second poll. Without time for a second poll it is the same as `before`."""
    has_two_polls: bool = True
    """Whether the polls differ. If not, the rules that compare two polls are skipped."""
    context: str | None = None
    endpoints: Sequence[str] = ()
    are_endpoints_typed: bool = False
    """Whether the endpoints come from an option or a variable, even if a context is named too."""
    clocks: Mapping[int, Clock] = {}
    exposed_token: Path | None = None
    """The token file, if other users can read it."""
    ending_certificates: Sequence[tuple[str, Path, float]] = ()
    """The certificates of raftctl that are due for renewal: name, file and expiry."""
    authorities: Sequence[Certificate] = ()
    """The CAs that raftctl trusts, if the context names them."""
    certificate_folder: Path = Path(FOLDER)
    """The directory in which `raftctl cert` renews the cluster's certificates."""
    version: str = ""
    """The version of raftctl."""
    is_local: bool = False
    """Whether `raftctl dev up` starts the nodes."""
    known_cluster: str = ""
    """The id of the cluster that the context has reached."""
    lost_cluster: str = ""
    """The id of the context's earlier cluster, if the present cluster started empty in its place."""
    living_cluster: Finding | None = None
    """Why `init` would refuse the empty nodes: a running cluster has them as members."""
    unfinished_runs: Mapping[str, Advice] = {}
    """The unfinished runs on this cluster in the journals of this machine, with the commands that finish them."""
    half_restored: str | None = None
    """The latest of `unfinished_runs`, if that run is a restore of etcd that has begun to replace the members' data."""
    etcd: Vitals = msgspec.field(default_factory=Vitals)
    run: RunSummary | None = None
    """The run that, according to the cluster, is in progress or was interrupted."""
    lock_left_s: float | None = None
    """The time until the lock of `run` expires unless it is renewed, or None if the lock cannot be read."""
    backup_problem: str = ""
    """What is wrong with the last recorded backup. The text is empty if nothing is wrong."""
    settings: Mapping[int, NodeSettings] = {}
    """The settings of each node that answers."""
    uses_admins_tokens: Mapping[int, bool] = {}
    """Whether a node uses the tokens in `certificate_folder`, as far as that is known."""
    own_clients: Sequence[Client] = ()
    """The clients in the tokens file of `certificate_folder`."""
    latest_certificates: Mapping[int, tuple[str, Path]] = {}
    """For each node's certificate in `certificate_folder`: the start of its validity (RFC 3339), and
    its key file.
    """
    revoked_names: frozenset[str] = frozenset()
    """The owners that lost a credential, according to the audit logs."""
    leftovers: Leftovers = msgspec.field(default_factory=Leftovers)
    retired: Mapping[int, RetiredList] = {}
    """The retired data that each node reports."""
    space: Mapping[int, Space] = {}
    """What takes the space of the nodes that are short of it."""
    broken_links: Collection[tuple[int, int]] = ()
    """The pairs of voters that are up, of which the first cannot reach the second."""


Rule = Callable[[DoctorInput], Iterator[Diagnosis]]
