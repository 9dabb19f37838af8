"""The program `raft-engine`: run a node, check its settings, inspect or change its data directory.

    raft-engine serve --config node.toml         run a node in the foreground until SIGTERM or SIGINT
    raft-engine install DIR                      install a node as a systemd service, or update its files
    raft-engine check-config --config node.toml  check whether a node could start with these settings
    raft-engine inspect DIR [-o json]            show a data directory and verify every checksum
    raft-engine backup DIR FILE                  save the keys in a stopped node's or retired data as a backup
    raft-engine wipe DIR --recover-until …       remove log and snapshots of a stopped node, keep its vote
    raft-engine restore DIR --retired …          undo a wipe, unless entries were acknowledged since
    raft-engine new-cluster --config node.toml … start a new cluster from old data, or join one
    raft-engine set-address --config node.toml … give a stopped node the new addresses of members
    raft-engine accept-copy DIR                  accept a copied directory that cannot be confirmed

Logs go to stderr. Exit codes: 0 success; 1 a bug; 2 wrong usage; 3 the settings cannot be used; 4
the data directory cannot be used; 5 refused, nothing was changed; 6 an address or the data
directory is in use, or the directory is not as expected; 10 the engine failed (`serve
--exit-on-failure`); 13 the directory does not exist; 14 data in it is damaged.
"""

from __future__ import annotations

import sys
lazy from collections.abc import Sequence

from raft_engine.common.system import signals
lazy from raft_engine.commands import program  # only once the signals are handled


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code. Without `arguments`, it is the whole process, and handles signals."""
    if arguments is None:
        signals.end_while_loading()
        if sys.argv[1:2] == ["serve"]:
            signals.defer_hangup()

    if arguments is None:
        signals.allow_interrupts()
    return program.run(arguments)


if __name__ == "__main__":
    sys.exit(main())
