"""Lets a test's configuration file count as the default one, so that hints have no `--config`, as for most users."""

import contextlib
from pathlib import Path


def as_default(config: Path) -> dict[str, str]:
    """Return the variables that choose `config`, and that lead the default path to it."""
    home = config.parent / f".home-of-{config.stem}"
    (home / "raftctl").mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(FileExistsError):
        (home / "raftctl/config.toml").symlink_to(Path("../..", config.name))
    return {"RAFTCTL_CONFIG": str(config), "XDG_CONFIG_HOME": str(home)}
