"""What the server process of `programs` imports once, so that its children need not."""

from __future__ import annotations

import gc
import importlib
import pkgutil

from raftctl.cli import program
from raftctl.cli.app import whole_tree

for _package in ("commands", "server", "service", "management", "management.routes", "management.http"):
    for _module in pkgutil.iter_modules(importlib.import_module(f"raft_engine.{_package}").__path__):
        importlib.import_module(f"raft_engine.{_package}.{_module.name}")
for _name in ("uvloop", "httpx", "httpcore", "tests.campaigns.damage.programs"):
    importlib.import_module(_name)
_ROOT = whole_tree()
program.root = lambda: _ROOT
gc.freeze()
