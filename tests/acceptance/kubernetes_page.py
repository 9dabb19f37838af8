"""The commands of docs/kubernetes.md, and the manifests that they work on."""

from __future__ import annotations

import re

import yaml

from tests.acceptance.cluster import ROOT

MANIFESTS = ROOT / "deploy/kubernetes"


def commands_of(heading: str) -> list[str]:
    """Return the commands of a section. A check and the rollout that it guards count as two."""
    page = (ROOT / "docs/kubernetes.md").read_text()
    section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found = re.findall(r"^\$ (.*)", section, re.MULTILINE)
    assert found, heading
    return [command for line in found for command in re.split(r" && (?=kubectl)", line)]


def manifest(kind: str) -> dict:
    documents = [each for file in MANIFESTS.rglob("*.yaml") for each in yaml.safe_load_all(file.read_text())]
    (found,) = [each for each in documents if each["kind"] == kind]
    return found
