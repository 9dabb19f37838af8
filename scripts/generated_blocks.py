"""Pages that people write, with blocks that the code writes: from `<!-- generated: NAME -->` to
`<!-- end -->`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path


def filled(page: Path, blocks: Mapping[str, str]) -> str:
    """Return the text of `page` with its blocks regenerated. Raises: ValueError: it lacks one, or
    has another.
    """
    text = page.read_text("utf-8")
    names = re.findall(r"^<!-- generated: (\S+) -->$", text, re.MULTILINE)
    if sorted(names) != sorted(blocks):
        raise ValueError(f"{page} has the generated blocks {sorted(names)}; it needs {sorted(blocks)}")
    return re.sub(
        r"^(<!-- generated: (\S+) -->\n).*?^(<!-- end -->)$",
        lambda found: f"{found[1]}\n{blocks[found[2]].strip()}\n\n{found[3]}",
        text,
        flags=re.MULTILINE | re.DOTALL,
    )


def table(heads: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a Markdown table."""
    names = list(heads)
    lines = [names, ["---"] * len(names), *([cell.replace("|", "\\|") for cell in row] for row in rows)]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
