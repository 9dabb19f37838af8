"""What the server process of `programs` imports and prepares once, so that its children need not."""

from __future__ import annotations

import functools
import gc
import importlib
import pkgutil

from starlette.routing import compile_path

from raft_engine.commands import program as engine
from raft_engine.management.app import ENDPOINTS
from raftctl.cli import program
from raftctl.cli.app import whole_tree

_IMPORTED_LATE = ("uvloop", "uvicorn.lifespan.off", "httpx", "httpcore", "encodings.idna", "encodings.ascii", "_strptime")

for _package in ("commands", "server", "service", "management", "management.routes", "management.http"):
    for _module in pkgutil.iter_modules(importlib.import_module(f"raft_engine.{_package}").__path__):
        importlib.import_module(f"raft_engine.{_package}.{_module.name}")
for _name in (*_IMPORTED_LATE, "tests.campaigns.damage.programs"):
    importlib.import_module(_name)
for _endpoint in ENDPOINTS:
    compile_path(_endpoint.path)  # `re` keeps the compiled patterns
engine.make_parser = functools.cache(engine.make_parser)
engine.make_parser()
program.root = functools.cache(whole_tree)
for _words in (["doctor"], ["rejoin-node"], ["backup", "save"]):
    _command = program.root()  # Typer makes the validators of a command's options at their first use
    for _word in _words:
        _command = _command.get_command(None, _word)
    _command.make_context("raftctl", [], resilient_parsing=True)
gc.freeze()
gc.unfreeze = lambda: None  # a collection of these objects would copy all their pages into the child
