"""Makes the pods' images without a registry, and loads them into containerd.

An image of the project has three layers: Debian 12 with Python, the dependencies, and the project, which is not
compiled. The last stage of the tree's Dockerfile gives the rest. After a change, only the last layer is built and sent.
"""

from __future__ import annotations

import hashlib
import io
import json
import platform
import re
import shlex
import shutil
import tarfile
import tempfile
import tomllib
from collections.abc import Collection
from pathlib import Path
from typing import Any, Final

import msgspec

from tests.acceptance.releases import LAST_RELEASE, OLDER_RELEASES
from tests.acceptance.releases import RELEASED as COMMITS
from tests.rehearsal.hosts import Host
from tests.rehearsal.image import DEBIAN_PYTHON, IMAGE, PYTHON
from tests.rehearsal.kubernetes.layers import TOOLS, changes, keep, named
from tests.rehearsal.programs import run
from tests.rehearsal.sandbox import SCRATCH
from tests.rehearsal.wheels import PIP, ROOT, download

NEW: Final = "raft-engine:new"
"""The image of this tree."""
NAMES_OF_NEW: Final = (NEW, "raft-engine:latest", "raft-engine:next")
RELEASED: Final = f"raft-engine:{LAST_RELEASE}"
RELEASED_TREE: Final = SCRATCH / "released"
OLDER_RELEASE: Final = OLDER_RELEASES[-1]
OLDER: Final = f"raft-engine:{OLDER_RELEASE}"
OLDER_TREE: Final = SCRATCH / "older"
PATH: Final = "/usr/local/bin:/usr/sbin:/usr/bin"
NOT_FOR_PODS: Final = ("dev/*", "home/*", "var/cache", "var/lib/apt", "usr/share/doc", "usr/share/locale", "usr/share/man")
LARGE_PROGRAMS: Final = ("usr/bin/etcd", "usr/bin/restic")
MEDIA: Final = "application/vnd.oci.image"
ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}


class Layer(msgspec.Struct):
    archive: str
    digest: str


class Image(msgspec.Struct):
    names: list[str]
    layers: list[Layer]
    """The lowest one first."""
    settings: dict[str, Any]


def helpers() -> list[Image]:
    """Return the image that holds a pod's namespaces, and `tools`, which has Python, curl, jq and Prometheus."""
    settings = {"Env": [f"PATH={PATH}"], "User": "65534", "Cmd": ["sleep", "infinity"]}
    pause = "import os, signal; signal.signal(signal.SIGTERM, lambda *_: os._exit(0)); signal.pause()"
    return [
        Image(["pause"], [_packed(IMAGE)], settings | {"Cmd": ["python3", "-IS", "-c", pause]}),
        Image(["tools", "tools:lab"], [_packed(IMAGE), _packed(TOOLS)], settings),
    ]


def build_of_this_tree(*names: str) -> Image:
    """Build the files that git tracks or would track, as they are now."""
    with tempfile.TemporaryDirectory(dir=SCRATCH) as tree:
        for name in run("git", "-C", ROOT, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0"):
            if (ROOT / name).is_file() and not name.startswith("tests/"):
                Path(tree, name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, Path(tree, name))
        return _build(Path(tree), list(names or NAMES_OF_NEW), PYTHON)


def build_of_last_release() -> Image:
    return _build_release(LAST_RELEASE, RELEASED_TREE, RELEASED)


def build_of_older_release() -> Image:
    return _build_release(OLDER_RELEASE, OLDER_TREE, OLDER)


def _build_release(version: str, tree: Path, name: str) -> Image:
    tree.mkdir()
    run("git", "-C", ROOT, "archive", "--output", SCRATCH / "released.tar", COMMITS[version])
    run("tar", "--extract", "--file", SCRATCH / "released.tar", "--directory", tree)
    return _build(tree, [name], DEBIAN_PYTHON)


def kept(name: str) -> Image:
    """Return the image that was last built under a name."""
    return msgspec.json.decode(_record(name).read_bytes(), type=Image)


def load(image: Image, host: Host) -> None:
    """Import an image, without the layers that the host has."""
    ctr = ("ctr", "--namespace=k8s.io")
    present = host.run(*ctr, "content", "list", "--quiet").split()
    save(image, host.path("/tmp/image.tar"), without=present)
    host.run(*ctr, "images", "import", "/tmp/image.tar")
    host.path("/tmp/image.tar").unlink()


def save(image: Image, file: Path, *, without: Collection[str] = ()) -> None:
    """Write an archive for containerd or Docker. `without` has the digests of layers to leave out."""
    with tarfile.open(file, "w") as archive:
        for layer in image.layers:
            if layer.digest not in without:
                archive.add(layer.archive, _blob(layer.digest))
        _describe(image, archive)


def install_programs(image: Image, host: Host) -> None:
    """Give a host the raftctl and the raft-engine of an image."""
    shutil.rmtree(host.path("/opt/raft"), ignore_errors=True)
    for layer in image.layers[1:]:
        shutil.copy(layer.archive, host.path("/tmp/layer.tar"))
        host.run("tar", "--extract", "--file=/tmp/layer.tar", "--directory=/", "./opt/raft")
    host.run("ln", "-sf", "/opt/raft/bin/raftctl", "/opt/raft/bin/raft-engine", "/usr/local/bin")


def full_name(name: str) -> str:
    """Return the name under which the kubelet looks for an image."""
    if ":" not in name.rpartition("/")[2]:
        name += ":latest"
    if "/" not in name:
        return f"docker.io/library/{name}"
    has_registry = re.search(r"[.:]|^localhost$", name.partition("/")[0])
    return name if has_registry else f"docker.io/{name}"


def last_stage(dockerfile: str) -> tuple[list[str], dict[str, Any]]:
    """Return the commands of a Dockerfile's last stage, and the settings that it gives to the image."""
    stage = dockerfile.replace("\\\n", "").rpartition("\nFROM ")[2]
    commands = []
    variables = {"PATH": PATH}
    settings: dict[str, Any] = {}
    for instruction, rest in re.findall(r"^([A-Z]+) (.*)", stage, re.MULTILINE):
        match instruction:
            case "RUN":
                commands.append(rest)
            case "ENV":
                variables |= dict(word.split("=", 1) for word in shlex.split(rest.replace("$PATH", variables["PATH"])))
            case "USER":
                settings["User"] = rest
            case "ENTRYPOINT" | "CMD":
                settings[instruction.title()] = json.loads(rest)
    return commands, settings | {"Env": [f"{name}={value}" for name, value in variables.items()]}


def _build(tree: Path, names: list[str], python: str) -> Image:
    commands, settings = last_stage((tree / "deploy/container/Dockerfile").read_text("utf-8"))
    dependencies = _dependencies(tree, python)
    wheels = tree / "wheels"
    run("env", "RAFT_ENGINE_COMPILED=0", *PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", wheels, tree)
    install = "/opt/raft/bin/pip install --no-cache-dir --no-index --no-deps /mnt/*.whl"
    project = changes("\n".join([install, *commands]), below=[dependencies, IMAGE], files=wheels)
    image = Image(names, [_packed(IMAGE), _packed(dependencies), _packed(project)], settings)
    for name in names:
        _record(name).write_bytes(msgspec.json.encode(image))
    return image


def _dependencies(tree: Path, python: str) -> Path:
    required = tomllib.loads((tree / "pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    constraints = tree / "constraints.txt"
    layer = named("dependencies", IMAGE, python, required, constraints.read_text("utf-8"))
    if not layer.exists():
        wheels = Path(tempfile.mkdtemp(dir=SCRATCH))
        download(python, wheels, "--constraint", constraints, *required)
        script = f"{python} -m venv /opt/raft && /opt/raft/bin/pip install --no-cache-dir --no-index /mnt/*.whl"
        keep(changes(script, below=[IMAGE], files=wheels), layer)
    return layer


def _record(name: str) -> Path:
    return SCRATCH / f"{full_name(name).replace('/', '_')}.json"


def _packed(directory: Path) -> Layer:
    """Return a directory as an archive, which is made once for each lab."""
    archive = SCRATCH / f"{directory.parent.name}-{directory.name}.tar"
    if not archive.exists():
        left_out = [f"--exclude=./{pattern}" for pattern in (*NOT_FOR_PODS, *LARGE_PROGRAMS)]
        run("tar", "--create", "--file", archive, "--directory", directory, *left_out, ".")
        with archive.open("rb") as content:
            archive.with_suffix(".digest").write_text(f"sha256:{hashlib.file_digest(content, 'sha256').hexdigest()}")
    return Layer(str(archive), archive.with_suffix(".digest").read_text())


def _describe(image: Image, archive: tarfile.TarFile) -> None:
    """Add the documents of an OCI image layout, and the list that Docker reads instead."""

    def add(name: str, content: bytes) -> None:
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        archive.addfile(entry, io.BytesIO(content))

    def add_blob(kind: str, document: dict[str, Any]) -> dict[str, Any]:
        content = msgspec.json.encode(document)
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        add(_blob(digest), content)
        return {"mediaType": f"{MEDIA}.{kind}.v1+json", "digest": digest, "size": len(content)}

    files = {"type": "layers", "diff_ids": [layer.digest for layer in image.layers]}
    system = {"os": "linux", "architecture": ARCHITECTURES[platform.machine()]}
    config = add_blob("config", system | {"config": image.settings, "rootfs": files})
    layers = [
        {"mediaType": f"{MEDIA}.layer.v1.tar", "digest": layer.digest, "size": Path(layer.archive).stat().st_size}
        for layer in image.layers
    ]
    manifest = add_blob("manifest", {"schemaVersion": 2, "config": config, "layers": layers})
    manifests = [manifest | {"annotations": {"io.containerd.image.name": full_name(name)}} for name in image.names]
    add("index.json", msgspec.json.encode({"schemaVersion": 2, "manifests": manifests}))
    blobs = {"Config": _blob(config["digest"]), "Layers": [_blob(layer.digest) for layer in image.layers]}
    add("manifest.json", msgspec.json.encode([blobs | {"RepoTags": [*map(full_name, image.names)]}]))
    add("oci-layout", msgspec.json.encode({"imageLayoutVersion": "1.0.0"}))


def _blob(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"
