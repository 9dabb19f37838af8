"""A term has one home: the glossary if several packages share it, and otherwise a docstring, in italics."""

import re
from collections import defaultdict
from functools import cache

import pytest

from tests.repo.tree import ROOT

TERMS_MAX = 50
ITALICS = re.compile(r"\*(?<![^\s(]\*)([a-z][a-z'-]*(?:\s+(?:# )?[a-z][a-z'-]*){0,3})\*(?![\w*])", re.IGNORECASE)
HOMONYMS = """
admit before candidate confirmed copy current endpoint fact foreign frame home id limit moved name new node note number
outdated part pass piece present probe record replace report run sample step successor switch tag token
typed
"""
"""Common words that several packages set in italics, with unrelated meanings. Qualify a new term instead of adding it."""


def stem(term):
    """Return the same text for "retire", "Retires" and "retired"."""
    return re.sub(r"(?<=\w\w)(e?[sd]|e)$", "", " ".join(term.replace("#", "").lower().split()))


def defined_in(source):
    return {stem(term) for term in ITALICS.findall(source)}


def terms_of(page):
    """Return the first column of each table of terms."""
    tables = re.findall(r"^\| term \| meaning \|\n.*\n((?:\|.*\n)+)", (ROOT / page).read_text("utf-8"), re.MULTILINE)
    assert tables, f"{page} has no table of terms"
    return [stem(row.split("|")[1]) for table in tables for row in table.splitlines()]


@cache
def files_by_term():
    found = defaultdict(list)
    for path in (*ROOT.glob("raft_engine/**/*.py"), *ROOT.glob("raftctl/**/*.py")):
        for term in defined_in(path.read_text("utf-8")):
            found[term].append(path.relative_to(ROOT))
    return dict(found)


def test_the_glossary_is_short():
    terms = terms_of("docs/internals/glossary.md")
    assert len(set(terms)) == len(terms) <= TERMS_MAX


@pytest.mark.parametrize("page", ["docs/internals/glossary.md", "docs/concepts.md"])
def test_the_source_does_not_define_a_term_of_a_glossary(page):
    repeated = {term: files_by_term()[term] for term in terms_of(page) if term in files_by_term()}
    assert repeated == {}, f"{page} defines these terms: delete the definition, or qualify another meaning"


def test_only_one_package_defines_a_term():
    shared = {term for term, files in files_by_term().items() if len({file.parts[:2] for file in files}) > 1}
    homonyms = set(map(stem, HOMONYMS.split()))
    assert {term: files_by_term()[term] for term in shared - homonyms} == {}, "move it to docs/internals/glossary.md"
    assert homonyms - shared == set(), "remove it from HOMONYMS"


@pytest.mark.parametrize(
    ("source", "terms"),
    [
        ("A *boot* is one start. *Boots* (or *retired* data)", ["boot", "retire"]),
        ("# It is *set\n    # aside*.", ["set aside"]),
        ("**Design.** f(*args, **options), a * b * c, `*.seg`", []),
    ],
)
def test_italics_are_found(source, terms):
    assert defined_in(source) == set(map(stem, terms))
