"""The embedding example, examples/counter.py."""

from __future__ import annotations

import asyncio
import importlib.util
import re
import runpy
import tempfile
from pathlib import Path

import pytest

from tests.ports import free_ports
from tests.service.services import prepare_example

EXAMPLE = Path(__file__).parents[2] / "examples" / "counter.py"


def free_addresses(count: int) -> dict[int, str]:
    return {number: f"127.0.0.1:{port}" for number, port in enumerate(free_ports(count), start=1)}


@pytest.mark.slow
async def test_counter_example(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    prepare_example(EXAMPLE, tmp_path)
    spec = importlib.util.spec_from_file_location("counter", EXAMPLE)
    counter = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(counter)
    await counter.main(tmp_path, free_addresses(3))
    printed = capsys.readouterr().out
    new, term = re.search(r"^node (\d) leads term (\d+)$", printed, re.MULTILINE).groups()
    old = {"2": 1, "3": 2, "1": 3}[new]
    snapshot = int(re.search(r"^snapshot up to (\d+)$", printed, re.MULTILINE)[1])
    assert snapshot >= 3  # the membership, the leader's blank entry and the write
    assert printed.splitlines() == [
        "counted to 5 by the leader",
        "answered by nodes {} and {}".format(*sorted({1, 2, 3} - {old})),
        f"snapshot up to {snapshot}",
        "purged up to 2",
        f"node {new} leads term {term}",
        f"node {new} leads term {term} already",
        f"node {old} may revert once",
        f"node {old} does not lead; node {new} does (term {term})",
    ]


def test_counter_removes_its_directory(tmp_path, monkeypatch):
    during = []

    def run(main):
        main.close()
        (directory,) = tmp_path.iterdir()
        (directory / "1").mkdir()
        during.append(directory)

    monkeypatch.setattr(asyncio, "run", run)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    runpy.run_path(str(EXAMPLE), run_name="__main__")
    assert 1 == len(during)
    assert [] == list(tmp_path.iterdir())
