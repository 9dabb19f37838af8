"""Writes the files of an application, and imports them apart from all other tests' modules."""

from __future__ import annotations

import contextlib
import importlib
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def imported(files: dict[str, str], module: str = "shop", directory: str = "app") -> Iterator[tuple[type, Path]]:
    """Yield the class `Shop` of a module, and the directory with the files, which is on the path meanwhile."""
    with tempfile.TemporaryDirectory() as temporary:
        home = Path(temporary, directory)
        for name, text in files.items():
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            (home / name).write_text(text)
        sys.path.insert(0, str(home))
        try:
            yield importlib.import_module(module).Shop, home
        finally:
            sys.path.remove(str(home))
            tops = {name.partition("/")[0].removesuffix(".py") for name in files}
            for name in [name for name in sys.modules if name.partition(".")[0] in tops]:
                del sys.modules[name]
