"""The software of a machine: one Python environment for each version, the links to the current one, and its units."""

from __future__ import annotations

import base64
import importlib.util
import platform
import re
import shutil
import site
import sys
import sysconfig
import zipfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.installer.machine import ROOT, UNITS, Changes, InstallError, Request, link, run, text_of
from raft_engine.common.settings.service_layout import SERVICE_UNIT
from raft_engine.common.system.paths import exists

OPT: Final = ROOT / "opt"
_BIN: Final = ROOT / "usr/local/bin"
_SHIPPED_UNITS: Final = "share/raftctl/deploy/systemd"
_COMPLETE_MARKER: Final = "complete"
"""The file that a build leaves in its environment when it has finished."""
_HIDDEN: Final = ("home", "root", "tmp", "var/tmp")
"""The directories that the unit hides from the service."""
_SPACE_BYTES: Final = 200_000_000
"""An environment takes about half of this."""


class Software(NamedTuple):
    """The intended Python environment.

    Attributes:
        wanted: The path from which the service will run.
        built: The path at which the environment exists now. It differs from `wanted` only in a dry run.
        starts: Whether its program starts. If it does not, it cannot check any settings.
    """

    wanted: Path
    built: Path
    starts: bool = True


def current_environment() -> Path | None:
    """Return the environment that the service uses at its next start."""
    program = _BIN / "raft-engine"
    if program.is_symlink() or exists(program):  # a dangling link counts too
        bin_directory = program.resolve().parent
        return bin_directory.parent
    return None


def version_in(environment: Path | None) -> str:
    """Return the version of the package in an environment, or "" if there is none."""
    if environment is None:
        return ""
    dist_info = next(environment.glob("lib*/python*/*-packages/raftctl-*.dist-info"), None)
    return dist_info.stem.removeprefix("raftctl-") if dist_info else ""


def why_broken(environment: Path) -> str:
    """Return why the program of an environment does not start, as after an upgrade of Python, or ""."""
    try:
        run(environment / "bin/raft-engine", "--version")
    except InstallError as error:
        return str(error)
    except OSError as error:
        return "its program or its Python is gone" if isinstance(error, FileNotFoundError) else str(error.strerror)
    return ""


def borrow_packages(environment: Path) -> bool:
    """Add an environment's packages to the import path if tomlkit is missing. Return whether it can now be imported.

    tomlkit is pure Python, so it works even if the environment belongs to another version of Python.
    """
    if importlib.util.find_spec("tomlkit") is None:
        for packages in environment.glob("lib*/python*/*-packages"):
            site.addsitedir(str(packages))
    return importlib.util.find_spec("tomlkit") is not None


def prepare(request: Request, changes: Changes, cleanup: ExitStack) -> Software:
    """Return the intended software. An environment that is missing, or does not start, is built."""
    software = _obtain(request, changes, cleanup)
    changes.report.version = version_in(software.built)
    if software.starts and not exists(software.built / _SHIPPED_UNITS / SERVICE_UNIT):
        raise InstallError(f"{software.built / _SHIPPED_UNITS} has no units; install the package without pip's option -e")
    return software


def _obtain(request: Request, changes: Changes, cleanup: ExitStack) -> Software:
    """Return the current environment if it starts and is the requested one. Otherwise find or build another."""
    current = current_environment()
    if current is None:
        return _find_or_build(request, changes, cleanup)
    is_known_to_start = request.is_tried
    breakage = "" if is_known_to_start else why_broken(current)
    if breakage:
        changes.report.is_broken = True
        return _replace_broken(request, current, breakage, changes, cleanup)
    keeps_software = not request.environment
    if keeps_software or current in [place.resolve() for place in _places(request)]:
        return Software(wanted=current, built=current)
    return _find_or_build(request, changes, cleanup)


def _replace_broken(request: Request, broken: Path, breakage: str, changes: Changes, cleanup: ExitStack) -> Software:
    """Return software that starts, or else the `broken` environment.

    A failure is only a problem in the report, so that revocations still arrive on the machine.
    """
    try:
        return _find_or_build(request, changes, cleanup)
    except InstallError as error:
        changes.report.problems.append(f"the software in {broken} does not start ({breakage}); {error}")
        return Software(wanted=broken, built=broken, starts=False)


def _find_or_build(request: Request, changes: Changes, cleanup: ExitStack) -> Software:
    """Return the requested environment if it is installed and starts, and otherwise build it."""
    if request.environment:
        for place in _places(request):
            if _is_installed(place, request) and not why_broken(place):
                return Software(wanted=place, built=place)
    return _build_new(request, changes, cleanup)


def _places(request: Request) -> list[Path]:
    """Return the two paths at which the requested package may be installed.

    The second is for a rebuild of a broken environment, which must stay in place because a node may still run from it.
    """
    return [OPT / request.environment, OPT / f"{request.environment}-rebuilt"]


def _is_installed(place: Path, request: Request) -> bool:
    if request.wheels:
        return exists(place / _COMPLETE_MARKER)  # an interrupted build is repeated
    return exists(place)  # nothing can be built, so any environment is worth a try


def _build_new(request: Request, changes: Changes, cleanup: ExitStack) -> Software:
    """Build the requested software beside the current one.

    A dry run builds it in another place, which `cleanup` removes. Only that shows whether the wheels are
    complete and fit this machine, and whether the new version accepts the settings.
    """
    if not request.wheels:
        raise InstallError(f"to install the software, add --package with wheels for {_platform()}")
    unused_places = (place for place in _places(request) if place.resolve() != current_environment())
    wanted = next(unused_places)
    if request.dry_run:
        built = OPT / ".raft-trial"
        cleanup.callback(shutil.rmtree, built, ignore_errors=True)
        _build(built, request)
    else:
        built = wanted
        _build_or_remove(built, request)
    reason = ", because the present software does not start" if changes.report.is_broken else ""
    changes.add(f"install the package in {wanted}{reason}")
    return Software(wanted, built)


def _build_or_remove(environment: Path, request: Request) -> None:
    """Build an environment, and leave nothing behind if that fails."""
    try:
        _build(environment, request)
    except BaseException:
        shutil.rmtree(environment, ignore_errors=True)
        raise


def _build(environment: Path, request: Request) -> None:
    """Build an environment from the request's wheels, and check that its program starts."""
    require_visible(sys.executable)
    pip = _wheel_of_pip()
    shutil.rmtree(environment, ignore_errors=True)
    require_space(OPT, _SPACE_BYTES)
    # Through a link such as /usr/bin/python3, venv would look for the standard library beside that link.
    run(Path(sys.executable).resolve(), "-m", "venv", "--without-pip", environment)
    wheels = environment / "wheels"
    wheels.mkdir()
    for name, content in request.wheels.items():
        (wheels / name).write_bytes(base64.b64decode(content))
    arguments = _pip_arguments(request, wheels)
    try:
        run(environment / "bin/python", "-I", pip / "pip", "install", *arguments)
    except InstallError as error:
        raise InstallError(
            f"the package cannot be installed ({error}); pass a directory with the wheels of the package and its "
            f"dependencies, built by `pip wheel` for {_platform()}; one directory may hold the wheels for several Pythons"
        ) from error
    shutil.rmtree(wheels)
    if why := why_broken(environment):
        raise InstallError(f"the package does not start with {_platform()} ({why}); pass another package")
    if not request.dry_run:
        run("sync", "--file-system", environment)
        (environment / _COMPLETE_MARKER).touch()


def _platform() -> str:
    return f"Python {platform.python_version()} on Linux {platform.machine()}"


def _wheel_of_pip() -> Path:
    """Return the wheel of pip that comes with Python. Running pip from there saves installing it."""
    ensurepip = importlib.util.find_spec("ensurepip")
    if ensurepip:
        of_distribution = sysconfig.get_config_var("WHEEL_PKG_DIR")  # set where the wheels are packaged separately
        bundled = Path(ensurepip.origin or "").parent
        for directory in filter(None, [of_distribution, bundled]):
            if wheel := next(Path(directory).rglob("pip-*.whl"), None):
                return wheel
    raise InstallError("Python has no venv; install it, on Debian and Ubuntu with: sudo apt-get install python3.15-venv")


def _pip_arguments(request: Request, wheels: Path) -> list[str]:
    """Return the arguments of `pip install` for the request's wheels, which are in the directory `wheels`."""
    options = ["--no-compile"] if request.dry_run else []
    options += ["--no-cache-dir", "--disable-pip-version-check", "--retries=1"]
    applications = [name for name in request.wheels if _depends_on_raftctl(wheels / name)]
    projects = sorted({name.partition("-")[0] for name in applications})  # pip picks the latest wheel that fits
    others = [name for name in request.wheels if name not in applications]
    if len(others) > 1:
        return [*options, "--no-index", f"--find-links={wheels}", "raftctl", *projects]
    # Without other wheels, the dependencies come from a package index. Paths keep it from supplying these packages.
    return options + [str(wheels / name) for name in request.wheels]


def _depends_on_raftctl(wheel: Path) -> bool:
    """Return whether a wheel is an application's package, which may have the class that the node serves."""
    if wheel.name.startswith("raftctl-"):
        return False
    try:
        with zipfile.ZipFile(wheel) as archive:
            about = b"".join(archive.read(name) for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
    except zipfile.BadZipFile:  # pip reports that, if it needs the wheel
        return False
    return re.search(rb"(?im)^Requires-Dist: *raftctl(?![\w.-])", about) is not None


def require_visible(*paths: str) -> None:
    """Refuse an environment or an interpreter in a directory that the service cannot see."""
    for path in (Path(one).resolve() for one in paths):
        if any(path.is_relative_to(ROOT / directory) for directory in _HIDDEN):
            raise InstallError(f"a service cannot run {path}; install Python and the package below /opt or /usr")


def require_space(path: Path, needed: int) -> None:
    """Refuse to go on unless the file system of `path` has this many free bytes."""
    nearest_existing = next(filter(exists, (path, *path.parents)))
    free = shutil.disk_usage(nearest_existing).free
    if free < needed:
        raise InstallError(f"{path} has {free // 10**6} MB free, but needs {needed // 10**6} MB; free some space there")


def switch(wanted: Path, built: Path, changes: Changes, *, repairs_half_switch: bool = False) -> None:
    """Add the changes after which the service starts from this environment.

    The service runs the link `raft-engine`, so that link is changed last, and normally shows that a switch is complete.
    With `repairs_half_switch`, the other links are checked too, because a switch that was killed may have changed only those.
    """
    _put_units(wanted, built, changes)
    links = _links_to(wanted)
    is_half_done = repairs_half_switch and any(_leads_elsewhere(path, target) for path, target in links.items())
    if is_half_done or current_environment() != wanted.resolve():
        linking = [partial(link, path, target) for path, target in links.items()]
        changes.add(f"link {_BIN} to version {changes.report.version}", *linking)


def _links_to(environment: Path) -> dict[Path, Path]:
    """Return the path and the target of each link that selects an environment, in the order in which they are changed."""
    links = {}
    alias = OPT / "raft"
    if alias.is_symlink() or not exists(alias):  # a real directory of this name stays
        links[alias] = environment.resolve()
    for name in ("raftctl", "raft-engine"):
        links[_BIN / name] = environment.resolve() / "bin" / name
    return links


def _leads_elsewhere(path: Path, target: Path) -> bool:
    return path.is_symlink() and path.resolve() != target.resolve()


def _put_units(wanted: Path, built: Path, changes: Changes) -> None:
    """Add the changes of the units. A unit that no installed version has shipped was edited, and is kept."""
    environments = [built, *OPT.glob("raft*")]
    if current := current_environment():
        environments.append(current)
    for unit in sorted((built / _SHIPPED_UNITS).iterdir()):
        installed = UNITS / unit.name
        shipped_texts = {text_of(environment / _SHIPPED_UNITS / unit.name) for environment in environments}
        installed_text = text_of(installed)
        was_edited = bool(installed_text) and installed_text not in shipped_texts
        if was_edited:
            changes.report.kept.append(f"{installed} differs from {wanted / _SHIPPED_UNITS / unit.name}")
        else:
            changes.put(installed, text_of(unit))
