"""The event in which an application does the three jobs of docs/coordination.md, while the cluster is operated.

The application has two machines. One reaches the nodes, and a firewall leaves the other only the balancer. Cron starts the
job every minute, and the event decides which day the machines' `date` prints.
"""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from tests.rehearsal.applications import (
    APPLICATION,
    CONFIGURATION,
    FOLLOW,
    FOLLOWERS,
    INSTANCES,
    INTRODUCTION,
    ONCE,
    PAGE,
    REGISTER,
    WORDS,
    Machine,
    holders_in_turn,
    replayed,
)
from tests.rehearsal.balancer import SERVER_TIMEOUT_S
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY
from tests.rehearsal.events import rejoins, triggers
from tests.rehearsal.manual import inline, shown
from tests.rehearsal.names import dropped_requests_to_nodes
from tests.rehearsal.programs import require, wait_until

ELECTIONS: Final = 3
COUNTER: Final = f"{CONFIGURATION}counter"
MAILER: Final = f"{APPLICATION}/jobs/mailer"
FIRST_DAY, SECOND_DAY = "2030-01-01", "2030-01-02"


def three_jobs(cluster: Cluster) -> str:
    direct, balanced = machines = arrange(cluster)
    with dropped_requests_to_nodes(balanced.host), journals_kept(machines):
        _begin_day(machines, FIRST_DAY)
        with ThreadPoolExecutor() as terminals:
            poll = terminals.submit(_poll_for_longer_than_the_timeout, balanced)
            for machine in machines:
                _type_the_guide(machine)
            start_services(direct, balanced)
            wait(machines, partial(_reporter, machines, after=0), "cron has begun a report")
            wait(machines, lambda: all(map(Machine.cron_jobs_begun, machines)), "cron has begun a job on each machine")
            poll.result()

        with _counting(cluster) as count:
            _operate(cluster, machines)
        _check_followers(cluster, machines, count)
        _finish_first_report(machines)
        _begin_day(machines, SECOND_DAY)
        stop_mailers(cluster, holder=balanced, waiter=direct)
        _lose_the_reporter(machines)
    return f"followed {len(count)} changes; the locks passed on"


def arrange(cluster: Cluster) -> list[Machine]:
    cluster.operator.type(inline(PAGE, INTRODUCTION, "raftctl token create", WORDS))
    direct, balanced = Machine("app1", cluster), Machine("app2", cluster)
    cluster.operator.type(APPLY)
    direct.connect_to_nodes()
    balanced.connect_to(cluster.balancer)
    return [direct, balanced]


def _type_the_guide(machine: Machine) -> None:
    follow = partial(machine.type_sample, FOLLOW)
    put, start, listing, *rest = shown(PAGE, FOLLOW, WORDS)
    follow(put, {})
    revision = json.loads(follow(start, {}))["upto_revision"]
    (item,) = json.loads(follow(listing, {}))["items"]
    for line in rest:
        follow(line, {"=11&": f"={revision}&", '"11"': f'"{item["revision"]}"', "--after 11": f"--after {revision}"})

    put, *rest = shown(PAGE, REGISTER, WORDS)
    revision = json.loads(machine.type_sample(REGISTER, put, {}))["revision"]
    for line in rest:
        machine.type_sample(REGISTER, line, {'"13"': f'"{revision}"', "--after 13": f"--after {revision}"})

    (lock,) = shown(PAGE, ONCE, WORDS | {"jobs/report --": "jobs/typed --"})  # cron may hold the guide's lock
    require(int(machine.type(lock)) > revision, "the fencing token is lower than an earlier revision")


def _poll_for_longer_than_the_timeout(machine: Machine) -> None:
    quiet = WORDS | {"shop/config/": f"{APPLICATION}/quiet/", "wait=30s": f"wait={SERVER_TIMEOUT_S + 5}s"}
    start, poll = (line for line in shown(PAGE, FOLLOW, quiet) if "/v1/changes" in line)
    revision = json.loads(machine.type(start))["upto_revision"]
    reply = json.loads(machine.type(poll.replace("=11&", f"={revision}&")))
    require(reply["changes"] == [], f"a poll for keys that nobody writes got {reply}")


def start_services(direct: Machine, balanced: Machine) -> None:
    machines = [direct, balanced]
    for machine in machines:
        machine.start_followers()
    balanced.start_mailer()
    wait(machines, lambda: balanced.ticks("mailer"), "the mailer runs")
    direct.start_mailer()
    registered = {INSTANCES + machine.name for machine in machines}
    wait(
        machines,
        lambda: all(_instances(machine) == registered and machine.changes("config") for machine in machines),
        "each machine sees the configuration and both instances",
    )


@contextmanager
def _counting(cluster: Cluster) -> Iterator[list[str]]:
    """Keep changing the configuration. Yield the values of the counter, which are complete after the block."""
    values: list[str] = []
    store, is_over = cluster.store(), threading.Event()

    def count() -> None:
        while not is_over.wait(0.2):
            values.append(value := str(len(values)))
            store.write({COUNTER: value.encode(), f"{CONFIGURATION}part-{len(values) % 7}": value.encode()})

    with ThreadPoolExecutor() as thread:
        writer = thread.submit(count)
        try:
            yield values
        finally:
            is_over.set()
        writer.result()


def _operate(cluster: Cluster, machines: list[Machine]) -> None:
    """The node that is rebuilt leads, and it is the first that the application tries."""
    node = min(cluster.hosts)
    for step in (
        partial(triggers.elect, cluster, ELECTIONS),
        partial(triggers.purge_log, cluster),
        partial(cluster.operator.type, f"raftctl trigger transfer-leader --to {node} --yes"),
        partial(rejoins.healthy_node, cluster, node),
    ):
        step()
        for machine in machines:
            machine.require_no_failure()


def _check_followers(cluster: Cluster, machines: list[Machine], count: list[str]) -> None:
    machines[0].type(f"raftctl kv delete {CONFIGURATION}colour")
    items = cluster.get(min(cluster.hosts), f"/v1/kv?prefix={CONFIGURATION}").json()["items"]
    stored = {item["key"]: base64.b64decode(item["value_base64"]).decode() for item in items}
    require(stored[COUNTER] == count[-1], f"the store has {stored}, although the counter has reached {count[-1]}")
    wait(
        machines,
        lambda: all(replayed(machine.changes("config")) == machine.copy_of_example() == stored for machine in machines),
        "each copy of the configuration equals the store",
    )
    for machine in machines:
        seen = [change["value"] for change in machine.changes("config") if change["key"] == COUNTER]
        require(seen == count, f"kv watch on {machine.name} has not printed 0 to {count[-1]} once each: {seen}")
        for other in machines:
            require(not has_seen_expiry(machine, other), f"the registration of {other.name} vanished while it ran")


def _begin_day(machines: list[Machine], day: str) -> None:
    """Start cron. A report then lasts until `_let_finish`."""
    for machine in machines:
        machine.write("today", f"{day}\n")
        machine.write("busy", "")
    for machine in machines:
        machine.host.run("systemctl", "start", "cron")


def _let_finish(machines: list[Machine]) -> None:
    """Let the report end, and wait until every job that cron has begun has had the lock, and has ended."""
    for machine in machines:
        machine.host.run("systemctl", "stop", "cron")  # its jobs go on
        machine.type("rm busy")
    wait(
        machines,
        lambda: not any(machine.host.attempt("pgrep", "--full", "CRON|report-once").stdout for machine in machines),
        "the jobs have ended",
    )


def _finish_first_report(machines: list[Machine]) -> None:
    _let_finish(machines)
    for machine in machines:
        begun, checks = machine.cron_jobs_begun(), len(machine.lines("checks"))
        require(0 < begun == checks, f"cron on {machine.name} has begun {begun} jobs, and {checks} have got the lock")
    _require_reports(machines, [FIRST_DAY], holders=1)


def stop_mailers(cluster: Cluster, *, holder: Machine, waiter: Machine) -> None:
    machines = [holder, waiter]
    tokens = holders_of(machines, "mailer")
    require(len(tokens) == 1, f"the mailer's lock has passed on while its holder ran: {tokens}")
    holder.stop_mailer()
    reply = cluster.get(min(cluster.hosts), f"/v1/kv/{MAILER}")
    is_freed = reply.status_code == 404 or (reply.is_success and reply.headers["ETag"] != f'"{tokens[0]}"')
    require(is_freed, f"systemctl stop has left the lock to expire: {reply.status_code} {reply.text}")
    wait(machines, lambda: waiter.ticks("mailer"), "the other mailer runs")

    def waits() -> int:
        return holder.journal("mailer").count("; waiting")

    before = waits()
    holder.start_mailer()
    wait(machines, lambda: waits() > before, "the stopped mailer waits")
    holder.stop_mailer()
    holder.start_mailer()


def _lose_the_reporter(machines: list[Machine]) -> None:
    """A machine dies in the middle of the second report, and the other takes over all three jobs."""
    first_report = holders_of(machines, "report")[0]
    dead = wait(machines, partial(_reporter, machines, after=first_report), "cron has begun the second report")
    (survivor,) = (machine for machine in machines if machine is not dead)
    wait(machines, lambda: survivor.cron_jobs_begun() > len(survivor.lines("checks")), "a job waits on the other machine")
    dead.power_off()
    mailed = len(survivor.ticks("mailer"))
    _let_finish([survivor])
    wait([survivor], lambda: has_seen_expiry(survivor, dead), "the dead machine's registration is gone")
    wait([survivor], lambda: len(survivor.ticks("mailer")) > mailed, "the mailer runs on the other machine")
    require(not has_seen_expiry(survivor, survivor), f"the registration of {survivor.name} vanished while it ran")
    dead.host.boot()
    dead.host.run("systemctl", "is-active", "mailer")
    _require_reports(machines, [FIRST_DAY, SECOND_DAY], holders=3)
    holders_of(machines, "mailer")


def _require_reports(machines: list[Machine], days: list[str], *, holders: int) -> None:
    reports = sorted(day for machine in machines for day in machine.lines("reports"))
    require(reports == days, f"there are reports for {reports}, instead of {days}")
    tokens = holders_of(machines, "report")
    require(len(tokens) == holders, f"{len(tokens)} reports were begun, instead of {holders}")


def _reporter(machines: list[Machine], *, after: int) -> Machine | None:
    """Return the machine that has begun a report with a token above `after`."""
    return next((machine for machine in machines if any(token > after for _, token in machine.ticks("report"))), None)


def holders_of(machines: list[Machine], job: str) -> list[int]:
    return holders_in_turn(tick for machine in machines for tick in machine.ticks(job))


def _instances(machine: Machine) -> set[str]:
    return set(replayed(machine.changes("instances")))


def has_seen_expiry(watcher: Machine, instance: Machine) -> bool:
    return any((one["op"], one["key"]) == ("delete", INSTANCES + instance.name) for one in watcher.changes("instances"))


def wait(machines: list[Machine], condition: Callable[[], Any], what: str) -> Any:
    """Wait for a condition, but not for a job that has failed."""

    def holds() -> Any:
        result = condition()
        for machine in machines:
            machine.require_no_failure()
        return result

    return wait_until(holds, what, pause_s=1)


@contextmanager
def journals_kept(machines: list[Machine]) -> Iterator[None]:
    """Afterwards, add the machines' journals to the transcript, and switch the machines off."""
    try:
        yield
    finally:
        for machine in machines:
            if machine.host.is_on():
                units = " ".join(f"--unit={unit}" for unit in (*FOLLOWERS, "mailer", "cron"))
                machine.shell.type(f"sudo journalctl --merge --output=short-precise {units}")
                machine.power_off()
