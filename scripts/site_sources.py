"""Collects the sources of the site in build/manual, as symbolic links to the files of the clone.

Zensical reads one directory, and the pages link to files outside docs/, such as the README, the
changelog and the examples. The links keep the layout of the clone, so the same relative link works on
the site and in plain Markdown. Zensical then checks the links between pages, and their anchors.
"""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
SOURCES = ROOT / "build" / "manual"
LOCAL_LINK = re.compile(r"\]\(([\w./-]+)[)#]")


def main() -> int:
    """Link every page, and every file that a page refers to. Return 1 if such a file does not exist."""
    shutil.rmtree(SOURCES, ignore_errors=True)
    waiting = [(path, ROOT) for path in [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.*")]]
    missing = []
    while waiting:
        path, page = waiting.pop()
        if not path.is_file() or not path.is_relative_to(ROOT):
            missing.append(f"error: {page.relative_to(ROOT)} links to {path}, which is not a file of the clone\n")
        elif not (link := SOURCES / path.relative_to(ROOT)).exists():
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(path)
            if path.suffix == ".md":
                waiting += [((path.parent / name).resolve(), path) for name in LOCAL_LINK.findall(path.read_text("utf-8"))]
    sys.stderr.writelines(missing)
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
