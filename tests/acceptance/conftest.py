"""What the acceptance tests share: clusters that are taken down, and the nodes' last words when a
test failed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.acceptance.cluster import STEADY, Cluster
from tests.acceptance.lived_in import LivedIn
from tests.acceptance.pages import prepare_calm_sandbox
from tests.links import through_link
from tests.ports import free_sandbox_port

ClusterMaker = Callable[..., Cluster]
LONG = ("documented_operations", "rejoin_interrupted", "rejoin_cut_off", "lost_runners", "documented_recovery", "etcd_")
"""Files that take minutes. Begun last, one of them would keep all other workers waiting."""
WITHOUT_IMAGES = {f"test_{name}.py" for name in ("backup", "crashes", "disaster", "rejoin", "upgrade")}
"""Files that crash, rebuild, restore, recover and upgrade nodes, none of which may be taken for the image of a disk."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests of this directory, and put the long files first."""
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.acceptance)
    items.sort(key=lambda item: not item.nodeid.removeprefix("tests/acceptance/test_").startswith(LONG))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    Cluster.made.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    if report.failed:
        shared = [value for value in item.funcargs.values() if isinstance(value, Cluster) and value not in Cluster.made]
        for cluster in [*shared, *Cluster.made]:
            report.sections += cluster.last_words()
    item.stash[_failed] = item.stash.get(_failed, False) or report.failed
    return report


_failed = pytest.StashKey[bool]()


@pytest.fixture
def make_cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[ClusterMaker]:
    """Make a cluster with the settings a test wants, or else `STEADY`; it is not started. Ended, and its data removed
    if the test passed.
    """
    made: list[Cluster] = []

    def make(count: int = 3, **raft: int | bool) -> Cluster:
        cluster = Cluster(tmp_path / f"c{len(made)}", count, **(raft or STEADY))
        cluster.fork_nodes()
        made.append(cluster)
        return cluster

    yield make
    for cluster in made:
        cluster.end()
        if not request.node.stash.get(_failed, False):
            cluster.remove_data()
    if request.path.name in WITHOUT_IMAGES:
        logs = [node.log for cluster in made for node in cluster if node.log.exists()]
        assert [log for log in logs if b"restored from an older image" in log.read_bytes()] == []


@pytest.fixture
def cluster(make_cluster: ClusterMaker) -> Cluster:
    """Three nodes that serve."""
    cluster = make_cluster()
    cluster.begin()
    return cluster


@pytest.fixture
def sandbox(make_cluster: ClusterMaker) -> Iterator[Cluster]:
    """A raftctl whose context is a sandbox of three nodes that it has started itself; the cluster's
    own node never runs.
    """
    tool = make_cluster(1)
    tool.config.unlink()
    prepare_calm_sandbox(tool, free_sandbox_port())
    try:
        tool.raftctl("dev", "up")
        yield tool
    finally:
        tool.raftctl("dev", "down", "--purge", code=None)


@pytest.fixture(scope="module")
def standing() -> Iterator[list[Cluster]]:
    """Hold the cluster that the tests of a module share; none before the first of them.

    Each module gets its own, because a lock's ttl appends an entry when it ends, even long after the release.
    """
    held: list[Cluster] = []
    yield held
    for cluster in held:
        cluster.end()
        cluster.remove_data()


@pytest.fixture
def shared(
    standing: list[Cluster], tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest
) -> Iterator[Cluster]:
    """Three nodes that serve, for tests that leave them as they found them: no process ends,
    nothing is lost. Each test begins when all nodes have applied the writes of the test before it.
    The scrub is off, because it may append an entry in the middle of any test.
    """
    if not standing:
        standing.append(Cluster(through_link(tmp_path_factory.mktemp("shared")), **STEADY))
        for node in standing[0]:
            node.extra = "[storage]\nscrub_interval_s = 0\n"
            standing[0].write_config(node)
        standing[0].begin()
    standing[0].settled()
    yield standing[0]
    if request.node.stash.get(_failed, False):
        standing.pop().end()  # the next test gets a sound one


@pytest.fixture(scope="module")
def standing_lived_in() -> Iterator[list[LivedIn]]:
    """Hold the lived-in cluster that the tests of a module share."""
    held: list[LivedIn] = []
    yield held
    for cluster in held:
        cluster.end()
        cluster.remove_data()


@pytest.fixture
def lived_in(
    standing_lived_in: list[LivedIn], tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest
) -> Iterator[LivedIn]:
    """A cluster with TLS, tokens and a past. The next test of the module gets it as this one leaves
    it, if nodes 1 to 3 are then its running voters, and otherwise a new one.
    """
    if not standing_lived_in:
        standing_lived_in.append(LivedIn(through_link(tmp_path_factory.mktemp("lived-in")), **STEADY))
        try:
            standing_lived_in[0].begin()
        except BaseException:
            standing_lived_in.pop().end()
            raise
    cluster = standing_lived_in[0]
    yield cluster
    if request.node.stash.get(_failed, False) or not cluster.is_whole():
        standing_lived_in.pop().end()
