"""The programs of docs/python-client.md and its example, on real nodes."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.acceptance.cluster import DEADLINE_S, QUICK, ROOT, Cluster, wait_until
from tests.acceptance.pages import sections

pytestmark = pytest.mark.full

INSTANCE, MAILER = "shop/instances/web1", "shop/jobs/mailer"


def program(heading: str) -> str:
    return re.search(r"```python\n(.*?)```", sections("python-client.md")[heading], re.DOTALL)[1]


@pytest.fixture
def shop(make_cluster) -> Cluster:
    cluster = make_cluster(**QUICK)
    cluster.begin()
    cluster.put("shop/config/colour", b"blue")
    return cluster


@contextmanager
def running(cluster: Cluster, *arguments: str) -> Iterator[Callable[[object], None]]:
    """Run Python until the block ends, and yield a function that waits for a line of its output."""
    printed = cluster.directory / "printed"

    def prints(line: object) -> None:
        wait_until(lambda: str(line) in printed.read_text(), f"it prints {line}")

    command = [sys.executable, "-u", *arguments]
    with printed.open("w") as output, subprocess.Popen(command, stdout=output, env=cluster.environment()) as service:
        try:
            yield prints
        finally:
            service.kill()


def test_the_reads_and_writes(shop):
    command = [sys.executable, "-c", program("Read and write")]
    assert b"2\n" == subprocess.check_output(command, env=shop.environment(), timeout=DEADLINE_S)
    assert shop[1].read("shop/stock/pies") is None


def test_concurrent_increments_of_a_new_key_all_count(shop):
    use = "import concurrent.futures as f; print(*sorted(f.ThreadPoolExecutor(4).map(increment, ['shop/visits'] * 8)))"
    command = [sys.executable, "-c", program("Increment a counter") + use]
    assert b"1 2 3 4 5 6 7 8\n" == subprocess.check_output(command, env=shop.environment(), timeout=DEADLINE_S)


@pytest.mark.parametrize("heading", ["A service with threads", "A service with asyncio"])
def test_a_service_works_through_the_three_main_commands_and_a_lost_lock(shop, heading):
    def token() -> str:
        return wait_until(lambda: shop.leader().client.get(f"/v1/kv/{MAILER}").headers.get("etag")).strip('"')

    with running(shop, "-c", program(heading)) as prints:
        prints({"shop/config/colour": b"blue"})
        prints(f"working with the token {token()}")
        for line in ("trigger elect", "purge-log --upto snapshot --snapshot", "rejoin-node 1"):
            shop.raftctl(*line.split(), "--yes", "--confirm", "demo")
            shop.put("shop/config/colour", line.encode())
            prints({"shop/config/colour": line.encode()})
        shop.raftctl("kv", "delete", MAILER, "--override", "held-locks")
        prints(f"working with the token {token()}")
        assert b"10.0.1.1:8000" == shop[2].read(INSTANCE)


def test_the_example_does_its_three_jobs_through_the_loss_of_its_node(shop):
    def is_registered() -> bool:
        return shop[2].read(INSTANCE) == b"10.0.1.1:8000"

    with running(shop, str(ROOT / "examples/coordination.py"), "web1", "10.0.1.1:8000") as prints:
        prints({"shop/config/colour": b"blue"})
        wait_until(lambda: shop[2].client.get("/v1/kv?prefix=shop/reports/").json().get("items"), "there is a report")
        wait_until(is_registered)
        shop[1].kill()
        shop.put("shop/config/size", b"9")
        shop.raftctl("kv", "delete", "shop/config/colour")
        prints({"shop/config/size": b"9"})
        shop.raftctl("kv", "delete", INSTANCE)
        wait_until(is_registered, "it registers again")
    wait_until(lambda: not is_registered(), "the registration expires")
