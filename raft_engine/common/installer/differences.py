"""The old and the new value of a setting or of the version, as a plan shows them."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import Any, Final

VERSION: Final = "version"
"""The name of the difference in the software. No setting has this name."""
OLDEST_VERSION: Final = "0.9.0"
"""The oldest release that runs in one cluster with this version."""
_STAGES: Final = ("dev", "a", "b", "rc", "", "post")
"""The stages of a version in ascending order. "" stands for the release itself."""


@dataclass(frozen=True)
class Difference:
    """One value that an installation replaces.

    Attributes:
        old: The present value, without secrets. None means that the setting has its default, or that no software
            is installed.
        new: The intended value, in the same form.
        is_pending: Whether the old value was installed, but still waits for the node's restart.
        is_foreign: Whether the sender's copy of the cluster's directory has never applied the old value. The value
            then came from a colleague's copy, or its origin is unknown.
        applied_by: The user, computer and directory that a foreign value came from, if they are known.
        applied_at: The time of that installation, in ISO 8601.
    """

    name: str
    old: Any
    new: Any
    is_downgrade: bool = False
    is_pending: bool = False
    is_foreign: bool = False
    applied_by: str | None = None
    applied_at: str | None = None

    def __str__(self) -> str:
        if self.name != VERSION:
            pending = " (not yet in use)" if self.is_pending else ""
            return f"set {self.name}: {shown(self.old)}{pending} → {shown(self.new)}"
        if self.old is None:
            return f"set the version: none → {self.new}"
        if self.old == self.new:
            return f"switch to another build: {self.old} → {self.new}"
        return f"{'downgrade' if self.is_downgrade else 'upgrade'}: {self.old} → {self.new}"


def of_setting(name: str, old: object, new: object) -> Difference:
    return Difference(name, _without_secrets(old), _without_secrets(new))


def of_version(old: str, new: str) -> Difference:
    return Difference(VERSION, old or None, new, is_downgrade=version_order(new) < version_order(old))


def shown(value: object) -> str:
    """Return a setting's value as node.toml has it, but without secrets."""
    return "default" if value is None else json.dumps(_without_secrets(value), default=str, ensure_ascii=False)


def _without_secrets(value: object) -> object:
    """Return a value with `***` in place of a login, as in `https://LOGIN@host` or `user:password@host`.

    Settings only name the files with secrets, but an address may have been written with a login.
    """
    if isinstance(value, list):
        return [_without_secrets(one) for one in value]
    if not isinstance(value, str):
        return value
    login_after_scheme = r"(?<=://).*@"
    login_without_scheme = r"^[^/]*:[^/]*@"
    return re.sub(f"{login_after_scheme}|{login_without_scheme}", "***@", value)


def release_of(version: str) -> list[int]:
    """Return the numbers with which a version begins."""
    digits_and_dots = re.split("[^0-9.]", version)[0]
    return [int(number) for number in digits_and_dots.split(".") if number]


def is_unsupported(version: str) -> bool:
    """Return whether a version is too old to run beside this one. An unknown version, "", is not."""
    return bool(version) and release_of(version) < release_of(OLDEST_VERSION)


def version_order(version: str) -> tuple[list[int], list[tuple[int, int]]]:
    """Return the key that sorts the versions of wheels, with a pre-release before its release (PEP 440)."""
    stages = re.findall("(dev|a|b|rc|post)([0-9]+)", version.partition("+")[0])
    release = release_of(version)
    ranks = [(_STAGES.index(stage), int(number)) for stage, number in stages]
    # Every key ends with the rank of a release. So 1.0 sorts after 1.0rc1, and 1.0rc1 after 1.0rc1.dev1.
    ranks.append((_STAGES.index(""), 0))
    return release, ranks
