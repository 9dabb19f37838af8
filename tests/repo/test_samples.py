"""Every sample of output in the docs is compared with a run, and the comparison finds what is stale."""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Iterator

import pytest

from tests import samples
from tests.samples import DOCS, comparing, not_printed, rewritten, sections

ROOT = DOCS.parent


def compared_in(source: str) -> Iterator[tuple[object, ...]]:
    """Yield the page and the heading of each call of `comparing` and `reading`."""
    module, constants = ast.parse(source), {}
    for statement in (one for one in module.body if isinstance(one, ast.Assign)):
        names, values = (getattr(side, "elts", [side]) for side in (statement.targets[0], statement.value))
        constants |= {ast.unparse(name): getattr(value, "value", None) for name, value in zip(names, values, strict=False)}
    for call in (one for one in ast.walk(module) if isinstance(one, ast.Call)):
        if ast.unparse(call.func).split(".")[-1] in {"comparing", "reading"} and "samples=False" not in ast.unparse(call):
            yield tuple(constants.get(ast.unparse(one), getattr(one, "value", None)) for one in call.args[-2:])


def test_every_sample_of_output_is_compared_by_a_test():
    sources = (path.read_text("utf-8") for path in (ROOT / "tests").rglob("*.py"))
    calling = [source for source in sources if re.search(r"import .*\b(?:comparing|reading)\b", source)]
    compared = {place for source in calling for place in compared_in(source)}
    pages = {os.path.relpath(path, DOCS) for path in [*ROOT.glob("*.md"), *DOCS.rglob("*.md")] if not path.is_symlink()}
    shown = {(page, heading) for page in pages for heading, text in sections(page).items() if samples.samples(text)}
    assert sorted(shown - compared) == [], "follow these sections with pages.reading, or with samples.comparing"


def test_a_section_that_is_read_without_its_samples_does_not_count():
    source = 'A, B = "a", "b"\nreading(c, "p.md", A)\nreading(c, "p.md", B, samples=False)\ncomparing("q.md", "c")'
    assert set(compared_in(source)) == {("p.md", "a"), ("q.md", "c")}


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("entry 18204, 1,204 keys, 96.2 MiB", "entry 7, 1 key, 514 bytes"),
        ("took 0.7 s at 2026-12-18 14:00:07Z", "took 12 ms at 2027-01-02 03:04:05Z"),
        ("is 3.4 s old", "is 1 m 05 s old"),
        ("on nodes 1, 2 and 3", "on node 2"),
        ("run 20261226T034002Z-drain-4-6b76 ended", "run 20270101T000000Z-drain-1-abcd ended"),
        ("sha256 4bd4b576e481ffa7…", "sha256 abcdefabcdefabcd…"),
        ("in /var/lib/raft/log, at https://10.0.0.1:9101/", "in /tmp/a-0/b/log, at http://127.0.0.1:4000/"),
        ("NODE  ENTRY", "NODE      ENTRY"),
        ("refused (…)", "refused (node 1 is busy)"),
        ("1  leader\n2  follower", "1  follower\n2  leader"),
        ("first\n…\nlast", "first\nwarning: slow\nlast"),
    ],
)
def test_what_differs_between_runs_is_ignored(shown, printed):
    assert not_printed(shown.splitlines(), printed) == []


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("node 1 leads", "node 1 follows"),
        ("node 1 leads", "node 1 leads term 2"),
        ("granted by [2]", "granted by node 2"),
        ("refused (…) twice", "refused (busy)"),
        ("stop\nstart", "start\nstop"),
        ("done\ndone", "done"),
    ],
)
def test_other_words_and_another_order_are_found(shown, printed):
    assert not_printed(shown.splitlines(), printed) != []


def test_a_new_sample_keeps_its_numbers_and_its_gaps():
    old = ["entry 18204", "the old title", "  …", "the old end"]
    assert rewritten(old, "entry 7\ntitle\na\nb\nend\n") == ["entry 18204", "title", "  …", "end"]


def test_a_stale_sample_fails_until_it_is_written_anew(tmp_path, monkeypatch):
    def compare():
        with comparing("page.md", "Title") as section:
            section.compare("one --long", "new\n", "warning: this\n")

    text = "# Title\n\n1. Run:\n\n   ```console\n   $ one \\\n     --long  # why\n   old\n   $ two\n   ```\n"
    (page := tmp_path / "page.md").write_text(text)
    monkeypatch.setattr(samples, "DOCS", tmp_path)
    monkeypatch.delenv("SAMPLES", raising=False)
    with pytest.raises(AssertionError, match="did not print"):
        compare()
    with pytest.raises(AssertionError, match="one --long"), comparing("page.md", "Title"):
        pass
    with monkeypatch.context() as patch:
        patch.setenv("SAMPLES", "write")
        compare()
    assert page.read_text() == text.replace("   old\n", "   new\n   warning: this\n")
    compare()
