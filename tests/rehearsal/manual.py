"""Takes the commands that the events type from the manual."""

from __future__ import annotations

import re
from collections.abc import Mapping

from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require
from tests.samples import commands, sections


def section(page: str, heading: str, words: Mapping[str, object] | None = None) -> str:
    """Return a section, with the rehearsal's cluster and with `words` in place of its examples."""
    text = sections(page).get(heading, "")
    require(text, f"{page} has no section {heading!r}")
    real = {"orders": NAME, **(words or {})}
    for example in words or {}:
        require(example in text, f"the section {heading!r} of {page} does not contain {example!r}")
    return re.sub("|".join(map(re.escape, sorted(real, key=len, reverse=True))), lambda found: str(real[found[0]]), text)


def shown(page: str, heading: str, words: Mapping[str, object] | None = None) -> list[str]:
    """Return the commands in the code blocks of a section."""
    return commands(section(page, heading, words))


def block(page: str, heading: str, language: str, words: Mapping[str, object] | None = None) -> str:
    """Return the first code block of a section in this language."""
    found = re.findall(rf"(?s)```{language}\n(.*?)```", section(page, heading, words))
    require(found, f"the section {heading!r} of {page} has no block of {language}")
    return found[0]


def inline(page: str, heading: str, beginning: str, words: Mapping[str, object] | None = None) -> str:
    """Return the first code in the running text of a section that begins so."""
    found = re.findall(rf"`({re.escape(beginning)}[^`]*)`", section(page, heading, words))
    require(found, f"the section {heading!r} of {page} does not name {beginning!r}")
    return " ".join(found[0].split())
