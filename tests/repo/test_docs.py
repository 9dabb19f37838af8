"""The commands, options, modules and examples that the pages show exist. The build of the site checks the links."""

from __future__ import annotations

import ast
import pkgutil
import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from raftctl.cli.app import whole_tree
from tests.acceptance.releases import LAST_RELEASE, RELEASED
from tests.repo.tree import tracked
from tests.samples import sections

ROOT = Path(__file__).resolve().parents[2]
PAGES = [ROOT / name for name in ("README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md")]
PAGES += [*sorted((ROOT / "docs").rglob("*.md")), ROOT / "spec" / "README.md", ROOT / "benchmarks" / "README.md"]
PAGES += [ROOT / "deploy" / "kubernetes" / "README.md"]
RELEASED_ADDRESSES = [
    *("cli.md", "clients.md", "etcd.md", "internals/formats.md", "observing.md", "security.md", "http-api.md"),
    *("disaster.md#every-copy-is-damaged", "disaster.md#everything-is-gone", "disaster.md#two-clusters"),
    *("embedding.md#comparing-states", "rejoin.md#the-source", "troubleshooting.md#a-full-store"),
    *("backups.md#restore-a-cluster", "classes.md#keep-a-cache", "kubernetes.md#replace-lost-secrets"),
    *("kubernetes.md#add-nodes", "kubernetes.md#remove-nodes", "kubernetes.md#rebuild-a-node", "kubernetes.md#back-up"),
    *("kubernetes.md#restore-a-backup", "kubernetes.md#recover-from-a-lost-majority"),
    *("kubernetes.md#change-settings-or-upgrade", "kubernetes.md#change-certificates-and-tokens"),
    *("deploys.md#retire-a-flag", "deploys.md#roll-back", "limits.md#expiring-keys", "limits.md#http-clients-of-a-node"),
]
"""What the programs and alerts of the last release print. They still run during an upgrade, and after the way back."""
SOURCES = [f"/{path.relative_to(ROOT)}" for path in tracked("*.py", "*.pyi")]
MAKEFILE = (ROOT / "Makefile").read_text("utf-8")


def blocks(text: str, *kinds: str) -> list[str]:
    return [body for kind, body in re.findall(r"^```(\w+)\n(.*?)^```", text, re.MULTILINE | re.DOTALL) if kind in kinds]


def typed() -> list[tuple[str, str]]:
    """Every command line that a page shows after a prompt, or between backticks, with the page's
    name.
    """
    found = []
    for page in PAGES:
        text = page.read_text("utf-8")
        prompted = [line[2:] for block in blocks(text, "console", "text") for line in block.splitlines() if line[:2] == "$ "]
        quoted = re.findall(r"`(raftctl [^`\n]+)`", text)
        found += [(page.name, line) for line in [*prompted, *quoted]]
    return sorted(set(found))


def leads_somewhere(address: str) -> bool:
    page, _, anchor = address.partition("#")
    if not (ROOT / "docs" / page).is_file():
        return False
    return not anchor or anchor in {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in sections(page)}


@pytest.mark.parametrize("address", RELEASED_ADDRESSES)
def test_an_address_that_a_release_prints_leads_somewhere(address: str):
    assert leads_somewhere(address)


def test_every_address_in_the_source_leads_somewhere():
    named = [
        (path.name, address)
        for path in tracked("*.py", "*.toml", "*.tla", "*.sh", "deploy/*")
        for address in re.findall(r"(?<!`)\bdocs/([\w/-]+\.md(?:#[\w-]+)?)", path.read_text("utf-8"))
    ]
    assert named
    assert [(name, address) for name, address in named if not leads_somewhere(address)] == []


def test_the_way_back_names_the_commit_of_the_last_release():
    assert f"`git checkout {RELEASED[LAST_RELEASE]}`" in sections("upgrade.md")["The way back"]


def test_every_page_is_in_the_navigation():
    settings = (ROOT / "zensical.toml").read_text("utf-8")
    pages = [str(page.relative_to(ROOT)) for page in PAGES]
    assert [page for page in pages if f'"{page}"' not in settings] == [], "add it to nav in zensical.toml"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_named_modules_exist(page: Path):
    text = page.read_text("utf-8")
    files = re.findall(r"`([\w/]+\.pyi?)`", text)
    assert [name for name in files if not any(source.endswith(f"/{name}") for source in SOURCES)] == []
    for name in set(re.findall(r"`((?:raft_engine|raftctl)(?:\.\w+)+)", text)) - {
        "raft_engine.audit",
        "raft_engine.node",
    }:  # loggers
        pkgutil.resolve_name(name)


def test_every_raftctl_command_that_is_shown_can_be_typed():
    lines = [(page, line) for page, line in typed() if line.startswith("raftctl ")]
    program: Any = whole_tree()
    assert lines
    assert [] == [f"{page}: {line}: {wrong}" for page, line in lines if (wrong := why_not(program, line))]


def why_not(program: Any, line: str) -> str:
    """Return what of a command line does not exist, or nothing."""
    words = shlex.split(line.split("  #", maxsplit=1)[0].split(" → ", maxsplit=1)[0])[1:]
    command = program
    context = command.make_context("raftctl", ["version"])
    while words and hasattr(command, "get_command"):
        while words and words[0].startswith("-"):
            takes = {name: not option.is_flag for option in command.params for name in option.opts}
            if words[0] not in takes:
                return f"there is no {words[0]}"
            del words[: 1 + takes[words[0]]]
        if not words:
            return ""
        found = command.get_command(context, words[0])
        if found is None:
            return f"there is no {words[0]}"
        command, words = found, words[1:]
    options = {name for option in [*command.params, *program.params] for name in [*option.opts, *option.secondary_opts]}
    return " ".join(word for word in words if re.match(r"-{1,2}[a-z]", word) and word.split("=")[0] not in options)


def test_every_target_that_is_shown_can_be_made():
    lines = [(page, line) for page, line in typed() if line.startswith("make ")]
    assert lines
    assert [] == [line for line in lines if not re.search(rf"^{line[1].split()[1]}:", MAKEFILE, re.MULTILINE)]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_python_that_is_shown_is_python(page: Path):
    for text in blocks(page.read_text("utf-8"), "python"):
        compile(text, page.name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT | ast.PyCF_ONLY_AST)


def test_the_embedding_example_is_the_one_that_runs():
    page = (ROOT / "docs" / "embedding.md").read_text("utf-8")
    (shown,) = [text for text in blocks(page, "python") if text.startswith("class Counter:")]
    assert shown in (ROOT / "examples" / "counter.py").read_text("utf-8")


def test_every_variable_that_raftctl_names_is_on_the_page():
    source = "".join(path.read_text("utf-8") for path in (ROOT / "raftctl").rglob("*.py"))
    page = (ROOT / "docs" / "configuration.md").read_text("utf-8")
    names = set(re.findall(r"\bRAFTCTL_[A-Z_]+[A-Z]", source))
    assert {"RAFTCTL_CONFIG", "RAFTCTL_STATE"} <= names
    assert [] == [name for name in names if f"`{name}`" not in page]
