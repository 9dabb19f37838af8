"""Builds the files of a release in dist/ and tries each way to install it. It uploads nothing.

    python scripts/release.py [PYTHON…]

It builds the sdist, and from the sdist a compiled manylinux wheel for each Python. Without arguments
it takes every supported Python on PATH. It then installs each wheel, the sdist and the last commit
of this clone outside the checkout, and runs the three main commands on a local cluster.
The files in dist/ are replaced only after every check has passed.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DIST = ROOT / "dist"
TOOLS = Path(sys.executable).parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
MAIN_JOB = (
    "dev up",
    "kv put greeting hello",
    "trigger elect --yes --confirm dev",
    "purge-log --upto 3 --all --yes",
    "rejoin-node 3 --yes --confirm dev",
    "verify digest",
)
CALM = "\n[raft]\nelection_timeout_min_ms = 3000\nelection_timeout_max_ms = 6000\nstall_timeout_ms = 60000\n"
"""The disk is still busy with the installation, and by default a sync of 300 ms makes an election fail."""
_LEFT_OUT = ("RAFT", "PYTHON", "VIRTUAL_ENV")
"""Beginnings of the variables that would lead a program back to this clone or to a real cluster."""
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(_LEFT_OUT)} | {
    "PATH": f"{TOOLS}{os.pathsep}{os.environ['PATH']}",  # auditwheel looks for patchelf there
    "RAFT_ENGINE_COMPILED": "1",
}


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> str:
    """Return the output of a command. If the command fails, show its output and exit."""
    ran = subprocess.run(
        command, cwd=cwd, env=ENVIRONMENT | variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if ran.returncode:
        sys.exit(f"{ran.stdout}{ran.stderr}\nerror: {shlex.join(map(str, command))} exited with {ran.returncode}")
    return ran.stdout


def pythons_on_path() -> list[str]:
    """Return one working interpreter for each version that the package names in its classifiers."""
    versions = re.findall(r"Python :: (3\.\d+)", " ".join(PROJECT["classifiers"]))
    found = [path for version in versions if (path := shutil.which(f"python{version}"))]
    return [path for path in found if starts(path)]


def starts(python: str) -> bool:
    path = shutil.which(python)
    return path is not None and subprocess.run([path, "-V"], capture_output=True, check=False).returncode == 0


def check_inputs(pythons: list[str]) -> None:
    """Exit if the clone or an interpreter is wrong, before any time is spent on a build."""
    if changes := run("git", "status", "--short"):
        sys.exit(
            f"error: these changes are not committed:\n{changes}hint: a release is built from a commit; commit or remove them"
        )
    version = PROJECT["version"]
    for name in ("raft_engine/build.py", "raftctl/__init__.py"):
        if f'__version__ = "{version}"' not in (ROOT / name).read_text("utf-8"):
            sys.exit(f'error: {name} does not have the version of pyproject.toml\nhint: set __version__ = "{version}" there')
    for python in pythons:
        if not starts(python):
            sys.exit(
                f"error: WHEELS_FOR names {python}, which cannot be started\nhint: give a program on PATH, or its full path"
            )


def build_wheel(python: str, sdist: Path, scratch: Path) -> Path:
    """Compile the sdist for one Python, and put beside it a wheel with the oldest manylinux tag that fits."""
    built, repaired = Path(tempfile.mkdtemp(dir=scratch)), Path(tempfile.mkdtemp(dir=scratch))
    run("uv", "build", "--wheel", "--python", python, "--out-dir", built, sdist)
    run("auditwheel", "repair", "--wheel-dir", repaired, *built.glob("*.whl"))
    (wheel,) = repaired.glob("*.whl")
    return Path(shutil.copy(wheel, sdist.parent))


def try_installed(source: str, python: str, scratch: Path, build: str = "compiled") -> str:
    """Install `source` into a new environment and run the main job with it. Return what `raft-engine --version` prints."""
    home = Path(tempfile.mkdtemp(dir=scratch))
    run("uv", "venv", "--python", python, "venv", cwd=home)
    run("uv", "pip", "install", "--python", "venv", source, cwd=home)
    version = run(home / "venv/bin/raft-engine", "--version", cwd=home).strip()
    if PROJECT["version"] not in version or build not in version:
        sys.exit(f"error: {source} is not the {build} version {PROJECT['version']}: {version}")
    own = {"RAFTCTL_CONFIG": f"{home}/config.toml", "RAFTCTL_STATE": f"{home}/state", "RAFTCTL_DEV_DIR": f"{home}/dev"}
    own |= {"RAFTCTL_TIMEOUT": "120s", "RAFTCTL_REQUEST_TIMEOUT": "30s"}
    raftctl = home / "venv/bin/raftctl"
    try:
        for verb in ("up", "down"):
            run(raftctl, "dev", verb, cwd=home, **own)
        for settings in home.glob("dev/*/node.toml"):
            settings.write_text(settings.read_text("utf-8") + CALM, "utf-8")
        for line in MAIN_JOB:
            run(raftctl, *line.split(), cwd=home, **own)
    finally:
        if (home / "dev").exists():
            run(raftctl, "dev", "down", "--purge", cwd=home, **own)
    return version


def main(pythons: list[str]) -> None:
    check_inputs(pythons)
    pythons = pythons or pythons_on_path() or [sys.executable]
    with tempfile.TemporaryDirectory(prefix="raftctl-release-") as name:
        scratch, files = Path(name), Path(name, "dist")
        run("git", "clone", "--quiet", ROOT, scratch / "clone")  # so that no ignored file enters the sdist
        run("uv", "build", "--sdist", "--out-dir", files, scratch / "clone")
        (sdist,) = files.glob("*.tar.gz")
        for python in pythons:
            print(f"Compiling for {python}, which takes about two minutes.", flush=True)
            wheel = build_wheel(python, sdist, scratch)
            print(f"{wheel.name}: {try_installed(str(wheel), python, scratch)}", flush=True)
        run("twine", "check", "--strict", sdist, *files.glob("*.whl"))
        for title, source in ((sdist.name, str(sdist)), ("git URL", f"git+{(scratch / 'clone').as_uri()}")):
            print(f"{title}: {try_installed(source, pythons[0], scratch)}", flush=True)
        shutil.rmtree(DIST, ignore_errors=True)
        shutil.move(files, DIST)
    print("The files in dist/ passed twine check and ran the main job. Nothing was uploaded.")


if __name__ == "__main__":
    main(sys.argv[1:])
