"""Renders a chart with helm. A test is skipped if helm is not installed."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/raft"


def helm_template(
    values: dict, release: str = "raft", *options: str, chart: Path = CHART
) -> subprocess.CompletedProcess[str]:
    if shutil.which("helm") is None:
        pytest.skip("needs helm (conda-forge: kubernetes-helm)")
    command = ["helm", "template", release, chart, "--namespace=data", "--values=-", *options]
    text = json.dumps({"image": "raft-engine:1", **values})
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False)


def by_name(text: str) -> dict[str, dict]:
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in yaml.safe_load_all(text) if one}


def render(values: dict, release: str = "raft", *options: str, chart: Path = CHART) -> dict[str, dict]:
    done = helm_template(values, release, *options, chart=chart)
    assert done.returncode == 0, done.stderr
    return by_name(done.stdout)
