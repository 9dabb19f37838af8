"""Makes the golden directories of a state machine with markers.

    python -m tests.storage.golden.make_markers DIRECTORY

`healthy/` has no finding. In `renamed/` and `deleted/`, a difference was found on a full disk, which allowed a rename or
only a deletion. It was run once, by the first version that has markers; `markers/` is never made anew.
"""

from __future__ import annotations

import errno
import sys
from pathlib import Path
from unittest import mock

from raft_engine.storage.directory.state_note import Note, make_markers, mark_damage


def make(directory: Path) -> None:
    for name in ("healthy", "renamed", "deleted"):
        (directory / name).mkdir(parents=True)
        make_markers(directory / name)
    mark_damage(directory / "renamed", Note(differs="the digests differ"))
    with mock.patch("os.rename", side_effect=OSError(errno.EDQUOT, "Disk quota exceeded")):
        mark_damage(directory / "deleted", Note(differs="the digests differ"))
    (directory / "deleted").chmod(0o755)


if __name__ == "__main__":
    make(Path(sys.argv[1]))
