"""Checks the bundled stores after every possible crash: the campaign command.

    python -m tests.campaigns.crash_campaign --jobs 2
    python -m tests.campaigns.crash_campaign --only "wipe" --quick
    python -m tests.campaigns.crash_campaign --mixed 200

Every script is checked completely: each crash point, each way to interrupt or fail the recovery
after it, and each altered byte.
`--mixed` adds that many scripts with random calls.
The command prints one line for each script, then the sums. The exit code is 1 if a store was wrong
after a crash point.
"""

from __future__ import annotations

import argparse
import logging
import multiprocessing
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.testing.crash_points import QUICK, THOROUGH, CrashPointFailure, Effort, Report, Script, Subject, explore
from raft_engine.testing.log_scripts import LOG_SCRIPTS, SEGMENT_BYTES, log_subject, mixed_script
from raft_engine.testing.snapshot_scripts import SNAPSHOT_SCRIPTS, snapshot_subject
from tests.campaigns.node_scripts import NODE_SCRIPTS, NODE_SUBJECT
from tests.campaigns.point_scripts import POINT_SCRIPTS, POINT_SUBJECT
from tests.campaigns.replacement_scripts import REPLACEMENT_SCRIPTS

LOG_SUBJECT: Final = log_subject(
    lambda directory, files: SegmentLog(directory, files=files, segment_bytes=SEGMENT_BYTES, prepare_ahead=False)
)
SNAPSHOT_SUBJECT: Final = snapshot_subject(lambda directory, files: SnapshotFiles(directory, files=files))
KEEPING_SUBJECT: Final = snapshot_subject(lambda directory, files: SnapshotFiles(directory, files=files, keep=2))
SCRIPTS: Final[dict[str, tuple[Subject[Any, Any], Script[Any, Any]]]] = {
    **{f"log: {script.name}": (LOG_SUBJECT, script) for script in LOG_SCRIPTS},
    **{f"snapshots: {script.name}": (SNAPSHOT_SUBJECT, script) for script in SNAPSHOT_SCRIPTS},
    **{f"snapshots, two kept: {script.name}": (KEEPING_SUBJECT, script) for script in SNAPSHOT_SCRIPTS},
    **{f"points: {script.name}": (POINT_SUBJECT, script) for script in POINT_SCRIPTS},
    **{f"node: {script.name}": (NODE_SUBJECT, script) for script in (*NODE_SCRIPTS, *REPLACEMENT_SCRIPTS)},
}
"""Every script, with the bundled store that it tests."""
_MIXED: Final = "log: mixed "


def explored(name: str, effort: Effort) -> Report:
    """Check one script, given its name. The name of a random script contains its seed.

    May raise CrashPointFailure.
    """
    if name in SCRIPTS:
        subject, script = SCRIPTS[name]
        return explore(subject, script, effort)
    return explore(LOG_SUBJECT, mixed_script(int(name.removeprefix(_MIXED))), effort)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns.crash_campaign", description=__doc__.split("\n")[0])
    parser.add_argument("--only", default="", help="scripts whose name contains this")
    parser.add_argument("--mixed", type=int, default=0, metavar="N", help="add N scripts with random calls")
    parser.add_argument("--quick", action="store_true", help="only the cases of the tests")
    parser.add_argument("--half", type=int, choices=(0, 1), help="only every second script, from this one on")
    parser.add_argument("--jobs", type=int, default=1)
    given = parser.parse_args(arguments)
    names = [name for number, name in enumerate(SCRIPTS) if given.only in name and given.half in {None, number % 2}]
    names += [f"{_MIXED}{seed}" for seed in range(1001, 1001 + given.mixed)]
    started = time.monotonic()
    total: Counter[str] = Counter()
    failed = 0
    for name, report, failure in _reports(names, partial(_try, effort=QUICK if given.quick else THOROUGH), given.jobs):
        if failure:
            failed += 1
            print(f"FAILED {name}: {failure}", file=sys.stderr, flush=True)  # noqa: T201
        else:
            total += report
            print(f"{report.total():9} crash points  {name}", flush=True)  # noqa: T201
    for kind, count in total.most_common():
        print(f"{count:9} {kind}")  # noqa: T201
    seconds = time.monotonic() - started
    print(f"{total.total()} crash points of {len(names)} scripts in {seconds:.0f} s, {failed} failed")  # noqa: T201
    return 1 if failed or not names else 0


def _try(name: str, effort: Effort) -> tuple[str, Counter[str], str]:
    logging.getLogger("raft_engine").setLevel(logging.CRITICAL)  # each cut tail would be logged
    try:
        return name, explored(name, effort).points, ""
    except CrashPointFailure as failure:
        return name, Counter(), str(failure)


def _reports(
    names: Sequence[str], run: Callable[[str], tuple[str, Counter[str], str]], jobs: int
) -> Iterator[tuple[str, Counter[str], str]]:
    if jobs == 1:
        yield from map(run, names)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap_unordered(run, names)


if __name__ == "__main__":
    sys.exit(main())
