"""The options with which a printed command reaches the cluster of the command that prints it.

People copy commands from logs into other shells. So what a variable has chosen is printed as an option too. A variable
is left out if it holds a secret, or if its option would mean something else than the variable did.

In a pod of the chart, a command is printed with its `kubectl exec`, because the operator sits outside the pod.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftctl.advice import Command
from raftctl.cluster.pods import Pod, is_set_up_for, raftctl_pod
from raftctl.command_table import reaches_cluster, repeated_options, works_on_directory
from raftctl.config import etcdctl
from raftctl.config.environment import SECRETS, is_on, variable
from raftctl.config.paths import config_path, default_config_path
from raftctl.config.settings import TLS_FILES, Engine, Settings
from raftctl.errors import CtlError

ACCESS: Final = ("engine", "token_file", "cacert", "cert", "key", "user", "password_file", "insecure_allow_plaintext")
"""The options that give access to a cluster."""


def aimed(command: Command, settings: Settings) -> Command:
    """Return a command of raftctl with the options that choose the cluster of `settings`, and give access to it."""
    pod = None if _needs_own_files(command) else raftctl_pod()
    if "help" not in command.options:
        command = _with_options(command, settings, pod)
    if pod is None:
        return command
    # A terminal lets the command ask, but would spoil redirected data.
    in_pod = pod.typed(command.argv, asks=not command.output_file)
    return in_pod.into(command.output_file).reading(command.input_file)


def _with_options(command: Command, settings: Settings, pod: Pod | None) -> Command:
    options = _typed(settings)
    if pod is None or not _has_the_variables(pod, settings):
        for name, value in _of_environment(command, settings).items():
            options[name] = options.get(name) or value
    return command.on_cluster(repeated_options(command.path, options)).with_config(_config_file(settings))


def _needs_own_files(command: Command) -> bool:
    """Return whether a command needs the cluster's directory, which no pod has."""
    return works_on_directory(command.path) and not reaches_cluster(command.path)


def _has_the_variables(pod: Pod, settings: Settings) -> bool:
    """Return whether a new process in the pod reaches the same cluster without options."""
    with suppress(CtlError):
        return all(is_set_up_for(pod, url) for url in settings.endpoints)
    return False


def _typed(settings: Settings) -> dict[str, object]:
    flags = settings.flags.but(user=settings.flags.user_without_password)
    try:
        endpoints = ",".join(settings.endpoints) if flags.endpoint else None
    except CtlError:  # an invalid URL may hold a password
        return {}
    return {"c": flags.context, "e": endpoints} | {name: getattr(flags, name) for name in ACCESS}


def _of_environment(command: Command, settings: Settings) -> dict[str, object]:
    """Return the options that stand for the variables in effect."""
    options: dict[str, object] = {"c": settings.context_name if variable("CONTEXT") else None}
    if works_on_directory(command.path):  # the directory takes precedence over variables, but not over options
        return {} if command.options.get("dir") else options
    with suppress(CtlError):  # a command with an invalid setting has planned nothing
        if settings.follows_etcdctl:
            options["engine"] = Engine.ETCD
        if _has_endpoints_of_environment(settings):
            options["e"] = ",".join(settings.endpoints)
        options |= _files_of_environment(settings)
        options["insecure_allow_plaintext"] = is_on("INSECURE_ALLOW_PLAINTEXT")
        options["user"] = _user_of_environment(settings)
    return options


def _has_endpoints_of_environment(settings: Settings) -> bool:
    if settings.has_default_endpoint:  # without etcdctl's variables, the current context would take its place
        return bool(etcdctl.names_set() or variable("ENGINE"))
    return _is_variable(settings.where_endpoints)


def _files_of_environment(settings: Settings) -> dict[str, Path]:
    # A secret in a variable takes precedence over the file in a variable, but not over the file in an option.
    names = [f"{secret.lower()}_file" for secret in SECRETS if variable(secret) is None]
    if any(url.startswith("https:") for url in settings.endpoints):  # as options, these files would switch TLS on
        names += TLS_FILES
    paths = {name: settings.path(name) for name in names if _is_variable(settings.where(name))}
    return {name: path for name, path in paths.items() if path is not None and _is_file(path)}


def _user_of_environment(settings: Settings) -> str | None:
    if settings.engine is not Engine.ETCD:
        return None
    user = settings.user if settings.where("user") is None else variable("USER")
    return None if user is None or ":" in user else user


def _config_file(settings: Settings) -> Path | None:
    """Return the configuration file, unless it is the default one, or neither of the two exists."""
    with suppress(CtlError):
        is_file_name = os.path.lexists(config_path()) or (config_path().suffix == ".toml" and ":" not in str(config_path()))
        if not is_file_name:  # it may be a secret, given by mistake
            return None
        files = {Path(os.path.realpath(path)) for path in (config_path(), default_config_path())}
        if settings.flags.config is not None or (len(files) == 2 and any(map(_is_file, files))):
            return config_path().absolute()
    return None


def _is_variable(where: str | None) -> bool:
    return where is not None and where in os.environ


def _is_file(path: Path) -> bool:
    """Return whether a setting names a file. If it does not, it may hold the secret itself, by mistake."""
    return os.path.isfile(path)  # noqa: PTH113 (raises no error, whatever was written)
