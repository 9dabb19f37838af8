"""The dashboard fits Grafana's model, and Prometheus' console page draws its panels."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
from contextlib import contextmanager
from enum import Enum
from pathlib import Path
from types import UnionType
from typing import Literal, Union, get_args, get_origin, get_type_hints

import httpx
import pytest
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard

from scripts import generate_console
from scripts.generate_metrics import example
from tests.browser import chromium
from tests.ports import free_ports

MONITORING = Path(__file__).resolve().parents[2] / "deploy" / "monitoring"
DASHBOARD = (MONITORING / "dashboard.json").read_text()
PANELS = json.loads(DASHBOARD)["panels"]
JOB = '<b>"orders"'


def fits(value, hint) -> bool:
    origin = get_origin(hint) or hint
    if origin in (Union, UnionType):
        return any(fits(value, each) for each in get_args(hint))
    if origin is Literal:
        return value in get_args(hint)
    if issubclass(origin, Enum):
        return value in [each.value for each in origin]
    return isinstance(value, (int, float) if origin is float else origin)


def misfits(written, read):
    """Yield the keys that the SDK dropped, and those of a wrong type: it refuses neither itself."""
    if hasattr(read, "to_json"):
        yield from (name for name, hint in get_type_hints(type(read)).items() if not fits(getattr(read, name), hint))
        read = read.to_json()
    if isinstance(written, dict):
        for key, value in written.items():
            yield from misfits(value, read[key]) if key in read else [key]
    elif isinstance(written, list):
        for pair in zip(written, read, strict=True):
            yield from misfits(*pair)


def wrong_keys(text: str) -> set[str]:
    register_default_plugins()
    return set(misfits(json.loads(text), Dashboard.from_json(json.loads(text))))


def test_the_dashboard_fits_the_model_of_grafana():
    assert wrong_keys(DASHBOARD) == set()


@pytest.mark.parametrize(
    ("right", "wrong", "key"),
    [('"legendFormat"', '"legend"', "legend"), ('"absolute"', '"fixed"', "mode"), ('"w": 4', '"w": "4"', "w")],
)
def test_the_model_finds_a_mistake(right, wrong, key):
    assert wrong_keys(DASHBOARD.replace(right, wrong)) == {key}


@pytest.mark.parametrize("change", [{"type": "heatmap"}, {"targets": []}, {"fieldConfig": {"defaults": {"unit": "ms"}}}])
def test_a_panel_that_the_console_cannot_draw_is_refused(change):
    with pytest.raises(ValueError, match="cannot draw 'Leader'"):
        generate_console.literal(PANELS[0] | change)


@contextmanager
def prometheus(directory: Path):
    """Yield the URL of a Prometheus with two nodes: one is down, the other is a file that it serves
    itself. That file reports three voters, so a third node is missing.
    """
    if shutil.which("prometheus") is None:
        pytest.skip("needs prometheus")
    address, down = (f"127.0.0.1:{port}" for port in free_ports(2))
    (directory / "metrics.txt").write_text(example())
    job = {
        "job_name": JOB,
        "metrics_path": "/prefix/user/metrics.txt",
        "static_configs": [{"targets": [address, down], "labels": {"service": "raft"}}],
    }
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(MONITORING / "alerts.yml")],
        "scrape_configs": [job],
    }
    (directory / "prometheus.yml").write_text(json.dumps(settings))
    url = f"http://{address}/prefix"
    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
        f"--web.external-url={url}",
        f"--web.console.templates={MONITORING}",
        f"--web.user-assets={directory}",
    ]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            deadline = time.monotonic() + 60
            with httpx.Client(transport=httpx.HTTPTransport(retries=8)) as client:
                while "RaftNodeDown" not in client.get(f"{url}/api/v1/alerts").text:
                    assert time.monotonic() < deadline, "Prometheus did not notice the node that is down"
                    time.sleep(0.2)
            yield url
        finally:
            process.kill()


@pytest.mark.full
def test_the_console_shows_a_node_that_is_down_and_no_old_figures(tmp_path):
    with chromium(tmp_path / "chromium") as browser:
        with prometheus(tmp_path) as url:
            browser.open(f"{url}/consoles/raft.html?cluster=other")
            browser.shows("no metrics of other")
            browser.resize(360, 800)
            browser.open(f"{url}/consoles/raft.html")
            legend = f"127.0.0.1:{httpx.URL(url).port} = "
            text = browser.shows(JOB, "RaftNodeDown", "Nodes down\n2", legend, *(panel["title"] for panel in PANELS))
            assert "error:" not in text
            assert browser.driver.find_elements("css selector", ".figure.red")
            assert browser.driver.find_elements("css selector", "svg path")
            assert not browser.driver.find_elements("tag name", "b")
            assert browser.driver.execute_script("return document.documentElement.scrollWidth") == 360
        assert "Nodes down" not in browser.shows("No data from Prometheus")
        assert browser.errors() == []
