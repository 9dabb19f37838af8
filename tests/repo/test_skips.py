"""Does a skipped test fail where all tools are required, and only there?"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
MODULES = {
    "test_called.py": "def test(): pytest.skip('needs a browser')",
    "test_marked.py": "@pytest.mark.skipif(True, reason='needs Java')\ndef test(): pass",
    "test_imported.py": "pytest.importorskip('no_such_module')",
    "test_accepted.py": "def test(): pytest.skip(does_not_apply('root may read everything'))",
}


@pytest.mark.parametrize(("required", "summary"), [("", "4 skipped"), ("1", "1 failed, 1 skipped, 2 errors")])
def test_a_skip_fails_only_where_tools_are_required(tmp_path, required, summary):
    for name, text in MODULES.items():
        (tmp_path / name).write_text(f"import pytest\nfrom tests.skips import does_not_apply\n{text}\n")
    variables = {"REQUIRE_TOOLS": required, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-c", os.devnull, "--rootdir=.", "-p", "tests.skips", "."]
    command.append("--continue-on-collection-errors")
    ran = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert ran.stdout.splitlines()[-1].startswith(summary), ran.stdout
