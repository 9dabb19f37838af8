"""docs/coordination.md, followed on the lived-in cluster with a token that is limited to a prefix."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.acceptance.lived_in import LivedIn
from tests.acceptance.pages import Reader, reading, sections
from tests.processes_of_command import pid_in

pytestmark = pytest.mark.full

PAGE = "coordination.md"
FOLLOW, REGISTER, ONCE = "Follow a configuration", "Register a service", "Run a cron job once"


def install(path: Path, script: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(script)
    path.chmod(0o755)


def block(heading: str, language: str) -> str:
    return re.search(rf"```{language}\n(.*?)```", sections(PAGE)[heading], re.DOTALL)[1]


@pytest.fixture
def shop(lived_in: LivedIn) -> Iterator[LivedIn]:
    """The cluster as the application of the page reaches it: curl and raftctl have only the page's token."""
    token = lived_in.directory / "shop.token"
    if not token.exists():
        Reader(lived_in, sections(PAGE)["Watches, expiring keys and locks"]).inline("token create")
    header = f"Authorization: Bearer {token.read_text().strip()}"
    for node in lived_in:
        wait_until(lambda node=node: node.client.get("/v1/status", headers=[header.split(": ")]).is_success)
    curl = f'curl --cacert {lived_in.ca} --noproxy "*" --fail-with-body -H "{header}"'
    install(lived_in.directory / "bin/curl", f'#!/bin/sh\nPATH=${{PATH#*:}} exec {curl} "$@"\n')
    context = lived_in.config.read_text()
    lived_in.config.write_text(context.replace(str(lived_in.token), str(token)))
    yield lived_in
    lived_in.config.write_text(context)


def urls_of(cluster: LivedIn) -> dict[str, object]:
    return {f"http://127.0.0.1:910{node.node_id}": node.url for node in cluster}


def test_follow_a_configuration(shop):
    with reading(shop, PAGE, FOLLOW) as reader:
        reader.words = urls_of(shop)
        reader.next()
        revision = reader.next().document["upto_revision"]
        (item,) = reader.next().document["items"]
        reader.words |= {"=11&": f"={revision}&", '"11"': f'"{item["revision"]}"', "--after 11": f"--after {revision}"}
        while reader.left:
            reader.next()


def test_register_a_service(shop):
    with reading(shop, PAGE, REGISTER) as reader:
        reader.words = urls_of(shop)
        revision = reader.next().document["revision"]
        assert reader.next({'"13"': f'"{revision}"'}).document["revision"] == revision
        reader.next()
        reader.next({"--after 13": f"--after {revision}"})
    assert shop[1].read("shop/instances/web1") is None


def test_run_a_cron_job_once(shop):
    with reading(shop, PAGE, ONCE) as reader:
        reader.next()
    programs = shop.directory / "bin"
    install(programs / "raftctl", f'#!/bin/sh\nexec "{sys.executable}" -m raftctl "$@"\n')
    install(programs / "report-once", block(ONCE, "sh"))
    install(programs / "date", "#!/bin/sh\necho 2030-01-01\n")  # the test may run at midnight
    # The first machine dies in the middle of the report.
    first_dies = "if mkdir died 2>/dev/null; then kill -KILL $PPID; exit 1; fi"
    install(programs / "make-report", f"#!/bin/sh\n{first_dies}\nenv >> reports\n")
    path, job = block(ONCE, "text").splitlines()
    environment = {
        "PATH": path.removeprefix("PATH=").replace("/usr/local/bin", str(programs)),
        "HOME": shop.environment()["HOME"],
        "RAFTCTL_CONFIG": str(shop.config),
    }
    command = ["sh", "-c", job.split(maxsplit=5)[5]]
    machines = [
        subprocess.Popen(command, env=environment, cwd=shop.directory, stdin=subprocess.DEVNULL, start_new_session=True)
        for _ in range(3)
    ]
    assert sorted(machine.wait(DEADLINE_S) for machine in machines) == [0, 0, 137]
    reports = (shop.directory / "reports").read_text()
    assert reports.count("RAFTCTL_LOCK_REVISION=") == 1
    assert (shop.directory / "shop.token").read_text().strip() not in reports


def test_stop_a_holder(shop, tmp_path):
    """Only SIGKILL ends the first job, and the second job fails if it finds the first one alive."""
    lock = ("lock", "shop/jobs/mailer", "--", "sh", "-c")
    holder = shop.start_raftctl(*lock, f"trap '' TERM; echo $$ > {tmp_path}/pid; exec sleep 1000")
    started = [holder]
    try:
        started.append(shop.start_raftctl(*lock, f"! grep -qs '^State:.[^ZX]' /proc/{pid_in(tmp_path / 'pid')}/status"))
        assert any("waiting" in line for line in iter(started[1].stderr.readline, ""))
        for unsafe in (["shop/jobs/mailer"], ["--prefix", "shop/jobs/"]):
            assert f"pid {holder.pid}" in shop.raftctl("kv", "delete", *unsafe, "--dry-run", code=5).stderr
        with reading(shop, PAGE, "Stop a holder") as reader:
            assert "warning" not in reader.next().stderr
        assert [one.wait(DEADLINE_S) for one in started] == [9, 0]
    finally:
        for one in started:
            one.kill()
            one.communicate(timeout=DEADLINE_S)


def test_the_line_of_the_service_can_run(shop):
    line = re.search(r"^ExecStart=\S+ (.*)", block("Under systemd", "ini"), re.MULTILINE)[1]
    shop.raftctl(*shlex.split(line.replace("/usr/local/bin/mailer", "true")))
