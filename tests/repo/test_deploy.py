"""The files in `deploy/` pass the checkers of the programs that read them."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
import yaml

from raft_engine.server.node_config import load_node_config
from scripts.generate_metrics import example
from tests.repo.tree import tracked
from tests.samples import commands, sections

ROOT = Path(__file__).resolve().parents[2]
SYSTEMD = ROOT / "deploy" / "systemd"
MONITORING = ROOT / "deploy" / "monitoring"
COMPOSE = ROOT / "deploy" / "container" / "compose.yaml"
NAME = re.compile(r"\b(?:raft|process)_\w+")


def test_no_unit_unescapes_the_name_of_its_instance():
    """These specifiers would turn the cluster `orders-prod` into `orders/prod`."""
    assert [unit.name for unit in SYSTEMD.iterdir() if re.search("%[IJPf]", unit.read_text())] == []


def test_systemd_takes_every_unit(tmp_path):
    if shutil.which("systemd-analyze") is None:
        pytest.skip("needs systemd-analyze (apt-get install systemd)")
    units = []
    for unit in SYSTEMD.iterdir():
        # neither the programs nor their manual need to be installed here
        text = re.sub(r"/usr/local/bin/\S+", shutil.which("true"), unit.read_text())
        units.append(tmp_path / unit.name)
        units[-1].write_text(re.sub("^Documentation=.*", "", text, flags=re.MULTILINE))
    checked = subprocess.run(["systemd-analyze", "verify", *units], capture_output=True, text=True, check=False)
    ours = [line for line in checked.stderr.splitlines() if "raft-" in line]
    assert (checked.returncode, ours) == (0, [])


@pytest.mark.full
def test_the_alerts_are_raised_in_recorded_situations():
    if shutil.which("promtool") is None:
        pytest.skip("needs promtool (Debian: prometheus)")
    told = subprocess.run(
        ["promtool", "test", "rules", *MONITORING.glob("*_test.yml")], capture_output=True, text=True, check=False
    )
    assert told.returncode == 0, told.stdout + told.stderr


def test_the_documented_driver_wipes_as_the_user_of_the_unit():
    [user] = re.findall(r"^User=(.*)", (SYSTEMD / "raft-engine.service").read_text(), re.MULTILINE)
    commands = re.findall(r"^(?:wipe|restore) = .*", (ROOT / "docs" / "runbooks.md").read_text(), re.MULTILINE)
    assert [f"sudo -u {user} /usr/local/bin/raft-engine " in command for command in commands] == [True, True]


def test_no_command_lets_sudo_search_for_our_programs():
    """In the RHEL family, sudo does not search /usr/local/bin."""
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("raft*/**/*.py"), *SYSTEMD.iterdir()]
    assert [file for file in files if re.search(r"sudo (-u \S+ )?raft(ctl|-engine)", file.read_text("utf-8"))] == []


def test_the_documented_data_directory_is_that_of_the_unit():
    [name] = re.findall(r"^StateDirectory=(.*)", (SYSTEMD / "raft-engine.service").read_text(), re.MULTILINE)
    assert f"| `/var/lib/{name}` |" in (ROOT / "docs" / "cluster.md").read_text()


def test_alerts_and_dashboard_use_metrics_that_exist():
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    groups = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
    rules = [rule["expr"] for group in groups for rule in group["rules"]]
    used = {
        name
        for text in [*rules, *(target["expr"] for panel in panels for target in panel["targets"])]
        for name in NAME.findall(text)
    }
    exist = set(re.findall(r"^# TYPE (\S+)", example(), re.MULTILINE))
    exist |= set(re.findall(r"^\w+_bucket", example(), re.MULTILINE))
    assert len(used) > 10
    assert used <= exist


def test_the_runbook_of_an_alert_is_a_link_of_the_manual():
    """The links of the manual have their own test."""
    runbooks = set(re.findall(r"runbook: docs/(.*)", (MONITORING / "alerts.yml").read_text()))
    assert runbooks
    assert runbooks <= set(re.findall(r"]\((.*?)\)", (ROOT / "docs" / "metrics.md").read_text("utf-8")))


def test_the_figures_of_the_dashboard_are_of_the_present():
    """Of a range, Grafana shows the last value there was: a dead cluster would keep its leader."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    assert all(target.get("instant") for panel in panels if panel["type"] == "stat" for target in panel["targets"])


@pytest.mark.full
def test_the_dashboard_tells_a_restart_from_load_and_shows_a_dead_cluster(tmp_path):
    if shutil.which("promtool") is None:
        pytest.skip("needs promtool (Debian: prometheus)")
    text = (MONITORING / "dashboard.json").read_text().replace("$cluster", "c").replace("$__rate_interval", "1m")
    queries = {panel["title"]: panel["targets"][0]["expr"] for panel in json.loads(text)["panels"]}
    series = {
        'raft_committed_index{job="c",instance="1"}': "9000x8",
        'raft_committed_index{job="c",instance="2"}': "9000x5 5000 9000 9000",
        'up{job="c",instance="1"}': "1x8 0x40",
        'up{job="c",instance="2"}': "1x8 0x40",
    }
    expected = [("Committed entries", "2m", 0), ("Nodes down", "10m", 2), ("Leader", "10m", 0)]
    situation = {
        "interval": "15s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": queries[title], "eval_time": at, "exp_samples": [{"labels": "{}", "value": value}]}
            for title, at, value in expected
        ],
    }
    rules = [{"record": f"panel_{number}", "expr": query} for number, query in enumerate(queries.values())]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "every query is valid", "rules": rules}]}))
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [situation]}))
    told = subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], capture_output=True, text=True, check=False)
    assert told.returncode == 0, told.stdout + told.stderr


@pytest.mark.full
def test_the_dashboard_shows_no_lag_that_the_leader_does_not_know(tmp_path):
    """A new leader counts the whole log as the lag of a node that it has not heard from."""
    if shutil.which("promtool") is None:
        pytest.skip("needs promtool (Debian: prometheus)")
    panels = json.loads((MONITORING / "dashboard.json").read_text().replace("$cluster", "c"))["panels"]
    [query] = [panel["targets"][0]["expr"] for panel in panels if panel["title"] == "Entries behind the leader"]
    targets = {2: ("unreachable", 0), 3: ("probe", 0), 4: ("unreachable", 8000), 5: ("snapshot", 0)}
    series = {}
    for target, (state, matching) in targets.items():
        labels = f'job="c",instance="1",target="{target}"'
        series[f"raft_replication_lag{{{labels}}}"] = 9000 - matching
        series[f"raft_replication_matching_index{{{labels}}}"] = matching
        series[f'raft_replication_state{{{labels},state="{state}"}}'] = 1
    shown = [{"labels": '{target="4"}', "value": 1000}, {"labels": '{target="5"}', "value": 9000}]
    situation = {
        "interval": "15s",
        "input_series": [{"series": name, "values": f"{value}x4"} for name, value in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "1m", "exp_samples": shown}],
    }
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [situation]}))
    told = subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], capture_output=True, text=True, check=False)
    assert told.returncode == 0, told.stdout + told.stderr


@pytest.mark.full
@pytest.mark.parametrize(
    ("title", "targets", "unreachable", "shown"),
    [
        ("Nodes down", [1, 2, 3], [], [0]),
        ("Nodes down", [1, 2], [3], [1]),
        ("Nodes down", [1, 2, 4], [3], [1]),  # node 4 is not a member yet
        ("Nodes down", [1], [], [2]),  # there is no leader
        ("Nodes down", [], [], []),
        ("Alarms", [1, 2, 3], [], [0]),
        ("Alarms", [], [], []),
    ],
)
def test_the_dashboard_does_not_take_a_dropped_target_for_health(tmp_path, title, targets, unreachable, shown):
    if shutil.which("promtool") is None:
        pytest.skip("needs promtool (Debian: prometheus)")
    panels = json.loads((MONITORING / "dashboard.json").read_text().replace("$cluster", "c"))["panels"]
    [query] = [panel["targets"][0]["expr"] for panel in panels if panel["title"] == title]
    metrics = {"up": 1, "raft_node_info": 1, "raft_voters": 3, "raft_learners": 0}
    series = {f'{name}{{job="c",instance="{node}"}}': value for node in targets for name, value in metrics.items()}
    series |= {f'raft_replication_state{{job="c",target="{node}",state="unreachable"}}': 1 for node in unreachable}
    samples = [{"labels": "{}", "value": value} for value in shown]
    situation = {
        "interval": "15s",
        "input_series": [{"series": name, "values": f"{value}x4"} for name, value in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "1m", "exp_samples": samples}],
    }
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [situation]}))
    told = subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], capture_output=True, text=True, check=False)
    assert told.returncode == 0, told.stdout + told.stderr


def test_no_figure_is_green_without_data():
    """Grafana gives "No data" the colour of the first step."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    figures = [panel["fieldConfig"]["defaults"] for panel in panels if panel["type"] == "stat"]
    assert "green" not in {figure["thresholds"]["steps"][0]["color"] for figure in figures}


def test_every_alert_is_documented():
    groups = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
    documented = re.findall(r"`(Raft[A-Z]\w+)`", (ROOT / "docs" / "metrics.md").read_text())
    assert {rule["alert"] for group in groups for rule in group["rules"]} == set(documented)


def test_the_containers_have_valid_settings_in_files():
    """Compose refuses `content:` for a read-only service, but only when it creates the container."""
    for name, config in yaml.safe_load(COMPOSE.read_text())["configs"].items():
        assert load_node_config(COMPOSE.parent / config["file"]).node_id == int(name.removeprefix("n"))


def test_another_container_can_write_to_each_node_by_the_name_of_its_service():
    compose = yaml.safe_load(COMPOSE.read_text())
    for name, service in compose["services"].items():
        settings = tomllib.loads((COMPOSE.parent / f"{name}.toml").read_text())
        assert settings["security"]["allowed_hosts"] == [name]
        assert service["ports"] == [f"{settings['advertise']['management'].removeprefix('http://')}:9101"]


def test_the_health_check_is_one_text():
    """Podman 4.3 splits the items of a list at their spaces."""
    services = yaml.safe_load(COMPOSE.read_text())["services"].values()
    assert all(isinstance(service["healthcheck"]["test"], str) for service in services)


def test_the_containers_can_write_temporary_files():
    assert all("/tmp" in service["tmpfs"] for service in yaml.safe_load(COMPOSE.read_text())["services"].values())


@pytest.mark.full
def test_compose_takes_its_file():
    if shutil.which("docker-compose") is None:
        pytest.skip("needs docker-compose")
    if subprocess.check_output(["docker-compose", "version", "--short"], text=True).startswith("1."):
        pytest.skip("needs docker-compose 2 or later")
    checked = subprocess.run(["docker-compose", "-f", COMPOSE, "config", "-q"], capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stderr


def test_the_builder_of_the_image_gets_the_package_alone():
    patterns = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if not line.startswith("#")]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    setuptools = project["tool"]["setuptools"]
    needed = {"LICENSE", "MANIFEST.in", "README.md", "pyproject.toml", "setup.py", *project["build-system"]["backend-path"]}
    needed |= {name.rstrip("*") for name in setuptools["packages"]["find"]["include"]}
    needed |= {path.split("/")[0] for paths in setuptools["data-files"].values() for path in paths}
    assert (patterns[0], {line[1:] for line in patterns if line.startswith("!")}) == ("*", needed)


@pytest.mark.parametrize("page", ["raftctl.1", "raft-engine.1"])
def test_the_manual_is_well_formed(page):
    if shutil.which("groff") is None:
        pytest.skip("needs groff")
    command = ["groff", "-man", "-Tutf8", "-ww", ROOT / "deploy" / "man" / page]
    shown = subprocess.run(command, capture_output=True, text=True, check=True)
    assert shown.stderr == ""
    assert shown.stdout.count("Example:" if page == "raftctl.1" else "node.toml") > 2


def test_no_kubernetes_command_can_overwrite_a_backup():
    lines = re.findall(r"^\$ (.*backup.*)", (ROOT / "docs/kubernetes.md").read_text(), re.MULTILINE)
    on_the_computer = [re.sub(r"sh -c '.*'", "", line) for line in lines]
    writing = [line for line in on_the_computer if " > " in line]
    assert writing
    assert [line for line in writing if not line.startswith("(set -C; ")] == []


def test_the_manifests_are_applied_again_only_to_a_healthy_cluster_and_with_its_size():
    *_, size, apply = commands(sections("../deploy/kubernetes/README.md")["Upgrade without Helm"])
    assert "{.spec.replicas}" in size
    assert "raftctl health --wait && kubectl -n NAMESPACE apply -f deploy/kubernetes" in apply


def test_a_restore_on_kubernetes_deletes_nothing():
    assert [line for line in commands(sections("kubernetes.md")["Restore a backup"]) if "delete" in line] == []


def pasted(text: str, failing: str, directory: Path) -> str:
    """Run all commands of a text, and return the calls of kubectl and Helm. A call fails if it contains `failing`."""
    stand_ins = f"""
        kubectl() {{ echo "$*" >> calls; [[ "$*" != *'{failing}'* ]]; }}
        helm() {{ kubectl "$@"; }}
        raftctl() {{ :; }}
    """
    script = "\n".join([stand_ins, *commands(text)])
    subprocess.run(["bash", "-c", script], cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    return (directory / "calls").read_text()


@pytest.mark.parametrize(
    ("page", "heading", "check", "change"),
    [
        ("kubernetes.md", "Remove nodes", "upgrade raft", "delete"),
        ("kubernetes.md", "Rebuild a node", "condition=Ready", "delete"),
        ("../deploy/kubernetes/README.md", "Upgrade without Helm", "raftctl health", "apply"),
    ],
)
def test_a_pasted_recipe_changes_nothing_after_its_check_has_failed(tmp_path, page, heading, check, change):
    assert change not in pasted(sections(page)[heading], check, tmp_path)
    assert change in pasted(sections(page)[heading], "no call", tmp_path)


def test_fetching_the_certificates_overwrites_no_key(tmp_path):
    key = tmp_path / "certs/ca.key"
    key.parent.mkdir()
    key.write_text("the only copy")
    pasted(sections("kubernetes.md")["Change certificates and tokens"], "raft-ca", tmp_path)
    assert key.read_text() == "the only copy"


def test_a_recovery_on_kubernetes_deletes_volumes_between_its_plan_and_the_new_cluster():
    lines = "\n".join(commands(sections("kubernetes.md")["Recover from a lost majority"]))
    assert re.findall("recover plan|delete pvc|new-cluster", lines) == ["recover plan", "delete pvc", "new-cluster"]


def test_every_printed_command_of_kubernetes_names_its_namespace():
    """Machines have no namespace. A command without arguments is only being named."""
    bare = re.compile(
        r"\bkubectl (?!(drain|cordon|uncordon) )(apply|create|delete|describe|events|exec|get|logs|patch|rollout \w+|scale|wait) "
        r"|\bhelm (install|upgrade|rollback|history|uninstall|get values) "
    )
    files = [*tracked("deploy/*", "docs/*.md", "raftctl/*.py", "raft_engine/*.py"), ROOT / "README.md"]
    assert [(file.name, found[0]) for file in files for found in bare.finditer(file.read_text("utf-8", "replace"))] == []


def test_no_recipe_deletes_volumes_by_a_label():
    lines = commands((ROOT / "docs/kubernetes.md").read_text())
    assert {line.partition("delete pvc ")[2][:10] for line in lines if "delete pvc" in line} == {"data-raft-"}


def test_the_manifests_keep_nodes_apart_unless_the_guide_s_command_deletes_the_rule(tmp_path):
    def rules():
        objects = yaml.safe_load_all((tmp_path / "deploy/kubernetes/raft.yaml").read_text())
        (nodes,) = [one for one in objects if one["kind"] == "StatefulSet"]
        return {name.partition("During")[0] for name in nodes["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"]}

    shutil.copytree(ROOT / "deploy/kubernetes", tmp_path / "deploy/kubernetes")
    assert rules() == {"required", "preferred"}
    (line,) = commands(sections("../deploy/kubernetes/README.md")["Let nodes share a machine"])
    subprocess.run(["sh", "-c", f"{line} && {line}"], cwd=tmp_path, check=True)
    assert rules() == {"preferred"}
    assert (tmp_path / "deploy/kubernetes/raft.yaml").read_text().count('        raft-engine/may-share: "true"\n') == 1
