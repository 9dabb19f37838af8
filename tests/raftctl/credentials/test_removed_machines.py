"""How removed machines are told from new ones, what `cluster apply` does about them, and what `doctor` says."""

from __future__ import annotations

import random
from unittest import mock

import msgspec
import pytest

from raft_engine.common.installer.machine import Report
from raftctl.actions.reports import inventory, leftovers
from raftctl.checks.diagnosis import DoctorInput
from raftctl.checks.doctor import examine
from raftctl.cluster.models import AuditLines
from raftctl.config.known_clusters import KnownCluster, remember
from raftctl.config.paths import config_path
from raftctl.credentials.folder_context import record_members
from raftctl.credentials.machine_folder import Machine
from raftctl.credentials.machine_notes import notes_of, parse_notes, without_notes
from raftctl.credentials.machines import machines_of
from raftctl.credentials.tokens import new_token
from raftctl.errors import CtlError
from raftctl.runbook.apply import removals
from raftctl.runbook.apply.delivery import files_of
from tests.commands.installed_host import append, describe
from tests.raftctl.polls import BLANK, cases, poll

URL = "https://127.0.0.4:9101"
GONE = CtlError("unreachable", "no reply")
TOKEN = new_token("operate", "backup-timer").line
REMOVAL = {"at": "", "node": 1, "event": "membership_committed", "index": 5, "voters_before": [1, 4], "voters": [1]}
LEARNER_GONE = REMOVAL | {"at": "2", "voters_before": [1], "learners_before": [4]}
PREPARED = {"last_log": None}


def learner_removal(run=""):
    """Return the audit lines of a request that removes the learner 4."""
    begin = {"at": "1", "node": 1, "event": "begin", "id": "a", "path": "/v1/membership/nodes/4", "run": run}
    return [begin, LEARNER_GONE, begin | {"at": "3", "event": "end", "status": 200}]


class World:
    """A cluster of nodes 1 to 3, and a directory that also has node 4."""

    def __init__(self, directory):
        self.folder, self.answer, self.history, self.observed = describe(directory)[0], GONE, [], poll()
        with self.folder.together():
            self.folder.put_machine("orders", Machine(4, "127.0.0.4", 9101, 7101), None)
        self.session = session = mock.MagicMock()
        session.settings.context_name = "demo"
        session.engine_at().statuses_at = lambda urls, **_options: dict.fromkeys(urls, self.answer)
        session.engine.audit_lines = lambda _nodes: {1: AuditLines(tuple(self.history))}

    def note(self, line="# removed: node 4"):
        append(self.folder.tokens_file, f"{line}\n")

    def run(self, **own):
        self.answer = poll(4, own={4: own}).status(4)

    def remember(self):
        remember("demo", KnownCluster(self.observed.cluster_id, "demo", {URL: 4}))

    def take(self):
        return inventory.take_inventory(self.session, self.folder, self.observed)

    def examine(self, reply, *, is_busy=False):
        answers = ({}, {4: reply}) if isinstance(reply, CtlError) else ({4: reply}, {})
        with mock.patch.object(removals, "deliver", return_value=answers):
            return removals.examine(self.folder, self.take(), self.observed, is_busy=is_busy)


@pytest.fixture
def world(raftctl, tmp_path):
    return World(tmp_path)


@cases(
    "prepare, kind",
    {
        "a colleague's new machine": (lambda w: None, "new"),
        "installed, and empty": (lambda w: w.run(**BLANK), "new"),
        "another cluster on its host": (lambda w: w.run(cluster_id="f" * 32), "new"),
        "recorded": (World.note, "removed"),
        "has the log": (World.run, "removed"),
        "in the history": (lambda w: w.history.append(REMOVAL), "removed"),
        "added again, then lost": (lambda w: w.history.extend([REMOVAL, REMOVAL | {"index": 6, "voters": [1, 4]}]), "new"),
        "seen by the context": (World.remember, "new"),
        "prepared by a recovery": (lambda w: (w.run(**PREPARED), w.remember()), "new"),
        "removed before a restore, and prepared": (lambda w: (w.run(**PREPARED), w.history.append(REMOVAL)), "new"),
        "prepared, but recorded": (lambda w: (w.run(**PREPARED), w.note()), "removed"),
        "a learner that an operator has removed": (lambda w: w.history.extend(learner_removal()), "removed"),
        "a learner of a rolled-back run": (lambda w: (w.run(), w.history.extend(learner_removal("run"))), "new"),
        "a learner whose request is lost": (lambda w: (w.run(), w.history.append(LEARNER_GONE)), "new"),
        "a learner without a history": (lambda w: setattr(w, "answer", poll(3, learners=1).status(4)), "new"),
        "a voter that a run has demoted and removed": (
            lambda w: w.history.extend([REMOVAL | {"index": 4, "learners": [4]}, *learner_removal("run")]),
            "removed",
        ),
    },
)
def test_a_removal_needs_evidence(world, prepare, kind):
    prepare(world)
    assert getattr(world.take(), kind) == {4: URL}


@pytest.mark.parametrize(("was_member", "in_use"), [(True, [1]), (False, [1, 4])])
def test_a_node_that_0_5_has_removed_is_not_started_with_a_stopped_cluster(world, was_member, in_use):
    """That version only dropped the node's endpoint from the context."""
    first = machines_of(world.folder)[1]
    context = f'[contexts.orders]\nendpoints = ["{first.url}"]\ncacert = "{world.folder.certificate("ca")}"\n'
    append(config_path(), context)
    remember("orders", KnownCluster("f" * 32, "orders", {URL: 4} if was_member else {}))
    world.observed = mock.MagicMock(**{"membership.nodes": {}})
    assert [*world.take().new] == in_use


def test_a_member_is_never_removed_and_loses_its_note(world):
    world.note("# removed: node 1\n# removed: node 2\n# decommissioned: node 3")
    assert ([*world.take().members], world.take().removed) == ([1, 2, 3], {})
    removals.record(world.folder, removals.Removals(), world.observed, {}, ())
    assert not notes_of(world.folder).former


@cases(
    "observed",
    {
        "added again": poll(3, learners=1),
        "no leader": poll(leader=None),
        "not committed": poll(membership={"committed": False}),
    },
)
def test_the_step_checks_the_removal_again(world, observed):
    rules = removals.disabling(world.folder, removals.Removals(changes={4: ["stop"]}), "").rules
    assert [rules(None, one)[0].verdict.refuses for one in (world.observed, observed)] == [False, True]


def test_nothing_is_planned_while_another_run_may_add_the_node_again(world):
    world.note()
    assert [world.examine(Report(changes=["stop"]), is_busy=is_busy)[0].disabled for is_busy in (False, True)] == [[4], []]


def test_an_unreachable_machine_matters_only_while_its_node_answers(world):
    world.note()
    assert not world.examine(GONE)[0].is_incomplete
    world.note("# decommissioned: node 4")
    assert not world.examine(GONE)[0].failed
    world.run()
    assert world.examine(GONE)[0].is_incomplete


def test_the_token_of_a_gone_timer_is_revoked_unless_a_member_uses_it(world):
    world.note(f"# removed: node 4\n# timer: backups on node 4 with token {TOKEN.id}")
    lost = world.examine(GONE)[1]
    assert lost.among([TOKEN, new_token("operate", "backup-timer").line], [Report()]) == [TOKEN]
    assert lost.among([TOKEN], [Report(timers={"backups": TOKEN.digest.hex()})]) == []


def test_doctor_names_the_node_and_its_timer(world, monkeypatch):
    def findings():
        left = leftovers.find_leftovers(world.session, world.observed)
        found = examine(DoctorInput(before=world.observed, now=world.observed, leftovers=left)).found
        return {one.rule: one.severity for one in found if one.rule in {"strangers", "lost-timers"}}

    monkeypatch.setattr(leftovers, "folders_of", lambda _settings: [world.folder])
    world.note(f"{TOKEN}\n# removed: node 4\n# timer: backups on node 4 with token {TOKEN.id}")
    world.run()
    assert findings() == {"strangers": "warn", "lost-timers": "warn"}
    world.answer = msgspec.structs.replace(world.answer, node_id=9)
    world.folder.change_tokens(revoke=[TOKEN])
    assert findings() == {"lost-timers": "warn"}
    removals.record(world.folder, removals.Removals(), world.observed, {}, ["backups"])
    assert findings() == {}


def test_doctor_reports_a_timer_that_the_machine_of_a_member_has_lost(world, monkeypatch):
    def fixes_after(reports):
        removals.record(world.folder, removals.Removals(), world.observed, reports, ())
        left = leftovers.find_leftovers(world.session, world.observed)
        found = examine(DoctorInput(before=world.observed, now=world.observed, leftovers=left)).found
        return [(one.severity, one.advice.commands[0].options["backups_on"]) for one in found if one.rule == "lost-timers"]

    monkeypatch.setattr(leftovers, "folders_of", lambda _settings: [world.folder])
    world.note(f"{TOKEN}")
    with_timer = {1: Report(), 2: Report(timers={"backups": TOKEN.digest.hex()})}
    assert fixes_after(with_timer) == []
    assert fixes_after({1: Report()}) == []  # the machine of node 2 gave no answer
    assert fixes_after({1: Report(), 2: Report()}) == [("warn", 2)]
    assert fixes_after({1: Report()}) == [("warn", 2)]
    assert fixes_after(with_timer) == []


@cases("own, reported", {"removed": ({}, {4: URL}), "waiting": (PREPARED, {})})
def test_doctor_without_the_directory_needs_the_same_evidence(world, monkeypatch, own, reported):
    monkeypatch.setattr(leftovers, "folders_of", lambda _settings: [])
    world.remember()
    world.run(**own)
    assert leftovers.find_leftovers(world.session, world.observed).nodes == reported


def test_a_removal_is_recorded_only_for_the_own_machines_and_is_not_sent(world):
    sent, other = files_of(world.folder, 1), {"1": "https://127.0.1.1:9101"}
    assert record_members(world.folder, other | {"4": "https://127.0.1.4:9101"}, other) == []
    assert record_members(world.folder, other | {"4": URL}, other) == [4]
    assert (notes_of(world.folder).removed, files_of(world.folder, 1)) == ({4: URL}, sent)


def test_notes_survive_any_order_and_leave_other_lines_alone():
    rng = random.Random(1)
    starts = ["# removed: node ", " #decommissioned: node ", "# timer: repairs on node ", "# revoked: ", "read ann ", ""]
    ends = ["", " ", f" at {URL}", " with token 0a", "9" * 30, "ü"]
    for _ in range(300):
        lines = [f"{rng.choice(starts)}{rng.randrange(3)}{rng.choice(ends)}\n" for _ in range(8)]
        notes = parse_notes("".join(lines))
        assert parse_notes("".join(reversed(lines))) == parse_notes("\n".join(notes.lines())) == notes
        assert without_notes("".join(lines)) == "".join(line for line in lines if not parse_notes(line).lines())
