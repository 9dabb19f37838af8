"""Writes the files that come out of declarations in the code; `--check` only reports those that are
out of date.

Run it from the top of the clone: `python -m scripts.generate`. `make fix` writes, `make verify`
checks.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raftctl.commands.completion_scripts import FILES, script
from scripts import (
    generate_alarms_and_rules,
    generate_chart,
    generate_configuration,
    generate_console,
    generate_http_api,
    generate_limits,
    generate_man_pages,
    generate_manifests,
    generate_metrics,
    generate_performance,
    generate_programs,
)


def generated() -> dict[Path, str]:
    """Return the text of every generated file, by its path below the top of the clone."""
    return {
        **{Path("completions") / name: script(shell) for shell, name in FILES.items()},
        generate_limits.PAGE: generate_limits.page(),
        **generate_alarms_and_rules.pages(),
        **generate_performance.pages(),
        **generate_programs.pages(),
        generate_configuration.PAGE: generate_configuration.page(),
        generate_console.PAGE: generate_console.page(),
        generate_http_api.PAGE: generate_http_api.page(),
        generate_metrics.PAGE: generate_metrics.page(),
        **generate_man_pages.pages(),
        **generate_chart.pages(),
        **generate_manifests.pages(),
    }


def main(arguments: list[str]) -> int:
    """Write or check the files below the current directory; return the exit code."""
    stale = {path: text for path, text in generated().items() if not path.exists() or path.read_text("utf-8") != text}
    if arguments == ["--check"]:
        for path in stale:
            sys.stderr.write(f"{path} is not up to date; run: make fix\n")
        return 1 if stale else 0
    for path, text in stale.items():
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, "utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
