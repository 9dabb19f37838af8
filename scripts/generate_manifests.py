"""The manifests in `deploy/kubernetes`, which helm renders from the chart.

The first line of a manifest has a checksum of the chart's templates and of the manifest's own text. So helm is needed
only after a change to one of them, and a check finds such a change without helm.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

from scripts.generate_chart import CHART

TEMPLATES: Final = {
    Path("deploy/kubernetes/raft.yaml"): ["nodes.yaml"],
    Path("deploy/kubernetes/raftctl.yaml"): ["raftctl.yaml", "setup.yaml"],
    Path("deploy/kubernetes/optional/doctor-fix.yaml"): ["repair.yaml"],
    Path("deploy/kubernetes/optional/backup.yaml"): ["backup.yaml"],
    Path("deploy/kubernetes/optional/network-policy.yaml"): ["network-policy.yaml"],
}
_VALUES: Final = (
    "image=raft-engine,cluster=orders,repair.enabled=true,backup.enabled=true,networkPolicy.enabled=true,"
    "existingSecrets.nodes=raft,existingSecrets.raftctl=raftctl"
)
_SHARED: Final = (
    "values.yaml",
    *(f"templates/_{name}.tpl" for name in ("helpers", "job", "node")),
    *(f"files/{name}.py" for name in ("release", "setup", "tokens")),
)


def pages() -> dict[Path, str]:
    """Return the text of each manifest.

    Raises:
        SystemExit: A manifest is out of date, and helm is not installed.
    """
    return {path: path.read_text("utf-8") if _is_current(path) else rendered(path) for path in TEMPLATES}


def rendered(path: Path) -> str:
    """Return the text that helm gives a manifest."""
    helm = shutil.which("helm")
    if helm is None:
        raise SystemExit(f"{path} does not match {CHART}; install helm (conda-forge: kubernetes-helm), and run: make fix")
    command = [helm, "template", "raft", str(CHART), "--set", _VALUES]
    command += [f"--show-only=templates/{name}" for name in TEMPLATES[path]]
    command.append("--skip-schema-validation")  # the schema is generated too, and may not be written yet
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    documents = re.split(r"^---\n# Source: .*\n", output, flags=re.MULTILINE)[1:]
    body = "---\n".join(_replaceable(document.strip()) + "\n" for document in documents)
    return f"{_heading(path, body)}\n{body}"


def _replaceable(document: str) -> str:
    """Let a Job delete itself when it ends. Otherwise Kubernetes would refuse the manifest with the next image."""
    if "\nkind: Job\n" not in document:
        return document
    return document.replace("\nspec:\n", "\nspec:\n  ttlSecondsAfterFinished: 0\n", 1)


def _is_current(path: Path) -> bool:
    if not path.exists():
        return False
    heading, _, body = path.read_text("utf-8").partition("\n")
    return heading == _heading(path, body)


def _heading(path: Path, body: str) -> str:
    sources = [*(CHART / name for name in _SHARED), *(CHART / "templates" / name for name in TEMPLATES[path])]
    texts = [_VALUES, body, *(source.read_text("utf-8") for source in sources)]
    checksum = hashlib.sha256("\0".join(texts).encode()).hexdigest()[:12]
    return f"# Generated from {CHART} ({checksum}). docs/kubernetes.md says how to use your copy."
