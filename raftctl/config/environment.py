"""The environment variables that raftctl reads, each in one place; docs/configuration.md shows this
table.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

VARIABLES: Final[Mapping[str, tuple[str, str]]] = {
    "CONFIG": ("~/.config/raftctl/config.toml", "The configuration file. `--config` takes precedence."),
    "STATE": ("~/.local/state/raftctl", "Directory of journals, receipts and local clusters."),
    "CONTEXT": ("current-context", "As `--context`."),
    "ENDPOINT": ("of the context", "As `--endpoint`; several are separated by commas or spaces."),
    "ENGINE": ("raft", "As `--engine`, for endpoints without a context."),
    "USER": ("of the context", "As `--user`."),
    "PASSWORD": ("", "The password of the etcd user. `--password-file` takes precedence."),
    "PASSWORD_FILE": ("of the context", "As `--password-file`."),
    "TOKEN": ("", "The bearer token itself. `--token-file` takes precedence."),
    "TOKEN_FILE": ("of the context", "As `--token-file`."),
    "CACERT": ("of the context", "As `--cacert`."),
    "CERT": ("of the context", "As `--cert`."),
    "KEY": ("of the context", "As `--key`."),
    "INSECURE_ALLOW_PLAINTEXT": ("of the context", "`1`: as `--insecure-allow-plaintext`."),
    "TIMEOUT": ("of the context, or the command's own", "As `--timeout`: 500ms, 5s, 2m."),
    "REQUEST_TIMEOUT": ("of the context, or 5s", "As `--request-timeout`."),
    "OUTPUT": ("of the context, or table", "As `--output`."),
    "COLOR": ("auto", "As `--color`."),
    "NO_INPUT": ("", "`1`: as `--no-input`."),
    "DEV_DIR": ("dev below RAFTCTL_STATE", "Directory of the cluster that `raftctl dev up` starts."),
    "NAMESPACE": ("", "The namespace of the nodes' pods, for the `kubectl` commands in hints. The Helm chart sets it."),
    "WORKLOAD": ("", "What hints pass to `kubectl exec` to run raftctl, such as deploy/raftctl. The Helm chart sets it."),
    "COMPLETE_OFFLINE": ("", "`1`: tab completion does not contact nodes."),
}
"""The default and the meaning of each variable, by the variable's name without RAFTCTL_."""

SECRETS: Final = ("TOKEN", "PASSWORD")
"""The variables that hold a secret. For each variable NAME, the variable NAME_FILE may name a file with the secret."""

_OFF: Final = frozenset({"0", "false", "no", "off"})


def variable(name: str) -> str | None:
    """Return the value of RAFTCTL_`name` without surrounding white space, or None if the variable is unset or empty."""
    assert name in VARIABLES, name
    return unquoted(os.environ.get(f"RAFTCTL_{name}", "")) or None


@contextmanager
def variable_set(name: str, value: str) -> Iterator[None]:
    """Set RAFTCTL_`name` within a block, for this process and for the programs that it starts."""
    full_name = f"RAFTCTL_{name}"
    before = os.environ.get(full_name)
    os.environ[full_name] = value
    try:
        yield
    finally:
        if before is None:
            del os.environ[full_name]
        else:
            os.environ[full_name] = before


def etcdctl_variable(name: str) -> str | None:
    """Return the value of ETCDCTL_`name`, as `variable` does."""
    return unquoted(os.environ.get(f"ETCDCTL_{name}", "")) or None


def without_secrets(*, keeps_etcdctl: bool = False) -> dict[str, str]:
    """Return the environment for another program, without raftctl's token and password.

    etcdctl's token and password are left out too, unless `keeps_etcdctl` is set.
    """
    withheld = {name for name, value in os.environ.items() if _is_secret(name, value)}
    if keeps_etcdctl:
        withheld = {name for name in withheld if not name.startswith("ETCDCTL_")}
    return {name: value for name, value in os.environ.items() if name not in withheld}


def _is_secret(name: str, value: str) -> bool:
    if name in {"RAFTCTL_USER", "ETCDCTL_USER", "ETCDCTL_USERNAME"}:
        return ":" in value  # as in USER:PASSWORD
    return name in {"ETCDCTL_PASSWORD", "ETCDCTL_AUTH_JWT_TOKEN", *(f"RAFTCTL_{secret}" for secret in SECRETS)}


def unquoted(text: str) -> str:
    """Return `text` without surrounding white space and quotes. Docker's env files and `jq` leave such quotes in a value."""
    bare = text.strip("\ufeff \t\r\n")
    return bare[1:-1] if len(bare) > 1 and bare[0] == bare[-1] and bare[0] in "\"'" else bare


def is_on(name: str) -> bool:
    """Return whether a variable that is a switch is on: it is set, and not to 0, false, no or
    off.
    """
    return (variable(name) or "0").lower() not in _OFF
