"""Bugs that the campaign must find. Each is a change of the source text, made in a copy of the two packages.

The guard of a lock is a script in a process of its own, so a patch in memory would not reach it. `by` names the oracle
that must report the bug.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.simulation.known_bugs import Edit, Mutant, bug
from tests.simulation.mutants import ROOT, changed, source_file


def _insisting_on_the_leader(when: str) -> tuple[Edit, ...]:
    """Return the edits with which some requests name the first leader that the client has heard of."""
    heard, sent = "        self.endpoints.note_reply(url, reply)\n", "        headers |= request.headers\n"
    remember = '        self.leader = getattr(self, "leader", None) or reply.headers.get("x-raft-leader", "").lstrip("0")\n'
    insist = f'        if getattr(self, "leader", None) and {when}:\n            headers["x-raft-node"] = self.leader\n'
    return Edit("raftctl.keys.calls", heard, heard + remember), Edit("raftctl.keys.calls", sent, sent + insist)


_BUGS = (
    bug(
        "skips_a_change",
        "no_confirmed_write_is_skipped",
        "management.watchers",
        "self._end(watch, after)",
        "self._end(watch, after if upto % 10 else upto)",
        "a poll sometimes skips the change that woke it",
    ),
    bug(
        "hides_a_gap",
        "no_confirmed_write_is_skipped",
        "kv.recent",
        "            self.after = self.upto = revision\n            self._records = []\n",
        '            self.upto = revision\n            self._records += [b""] * (revision - before)\n',
        "after a node has installed a snapshot, its watchers miss changes without being told",
    ),
    bug(
        "ignores_a_renewal",
        "no_key_goes_early",
        "server.expiring",
        "due_at_s(stored.revision, ",
        "due_at_s(stored.record.key_revision(stored.revision), ",
        "a key expires one ttl after its write, although it was renewed",
    ),
    bug(
        "keeps_a_renewed_key",
        "dead_owners_keys_go",
        "kv.expiry",
        "stored.record.key_revision(stored.revision)",
        "stored.revision if stored.record.ttl_ms < 5000 else stored.record.key_revision(stored.revision)",
        "a renewed key with a short ttl never expires",
    ),
    Mutant(
        "guard_does_not_kill",
        "a command that ignores SIGTERM goes on beside the next holder",
        (Edit("raftctl.supervisor.lock_guard", "KILL_AT: Final = 0.9", "KILL_AT: Final = 900"),),
        "holders_take_turns",
    ),
    Mutant(
        "script_gets_no_time",
        "when a script dies of SIGTERM, its program is killed before it can clean up",
        (Edit("raftctl.supervisor.lock_guard", "_Deadlines(kill_at=now() + self._clean_up_s)", "_Deadlines(kill_at=0.0)"),),
        "stopped_jobs_get_their_time",
    ),
    Mutant(
        "holder_insists_on_the_leader",
        "behind a balancer, a dead leader costs the lock",
        _insisting_on_the_leader('request.method == "PATCH"'),
        "holders_outlast_short_outages",
    ),
    Mutant(
        "waiter_insists_on_the_leader",
        "behind a balancer, a dead leader keeps a waiter from a free lock",
        _insisting_on_the_leader('request.wait_s is not None and request.path.startswith("/v1/kv/")'),
        "free_locks_are_taken",
    ),
    Mutant(
        "keeps_its_certificate",
        "a holder does not use its new certificate, and loses the lock with the old one",
        (Edit("raftctl.client.access", "        self.tls.refresh()\n", ""),),
        "holders_outlast_short_outages",
    ),
    Mutant(
        "keeps_its_token",
        "a holder does not use its new token, and loses the lock with the old one",
        (Edit("raftctl.client.access", "        self.token.refresh()\n", ""),),
        "holders_outlast_short_outages",
    ),
)
BUGS = {one.name: one for one in _BUGS}
NEEDED_FAULT = {
    "holder_insists_on_the_leader": "kill the leader",
    "waiter_insists_on_the_leader": "kill the leader",
    "keeps_its_certificate": "renew the credentials",
    "keeps_its_token": "renew the credentials",
}
"""The fault that shows a bug, if the short round does not."""


def tree_with(mutant: Mutant, directory: Path) -> Path:
    """Copy the packages into `directory`, plant the bug there, and return the directory."""
    for package in ("raft_engine", "raftctl"):
        shutil.copytree(ROOT / package, directory / package)
    for edit in mutant.edits:
        file = directory / source_file(edit.module).relative_to(ROOT)
        file.write_text(changed(file.read_text("utf-8"), [edit]), "utf-8")
    return directory
