"""What 0.10 keeps only to work beside 0.9.0. The next release deletes each item together with its row."""

from __future__ import annotations

import pytest

from tests.repo.tree import ROOT

# Each row has a file, the text in it that marks the leftover, and the reason.
LEFTOVERS = [
    (
        "raft_engine/lifecycle/early_copy.py",
        "_require_own_algorithm",
        "A node of 0.9.0 has another hash of a copied file.",
    ),
    (
        "raftctl/client/cluster_client.py",
        "if older :=",
        "A node of 0.9.0 refuses `skip` in `/v1/cluster`.",
    ),
    (
        "raftctl/keys/listing.py",
        "_read_unknown_ttls",
        "The changes of 0.9.0 have no ttls and no renewals.",
    ),
    (
        "raftctl/keys/listing.py",
        "is_followed",
        "A page of 0.9.0 does not name its exact revision.",
    ),
    (
        "raftctl/actions/keys/key_listing.py",
        "has no sizes",
        "A node of 0.9.0 refuses `packed=sizes`.",
    ),
    (
        "raft_engine/recipes/locks.py",
        "READS_GRANTS",
        "A member of 0.9.0 passes a lock to a waiter without a further request only if the waiter's name ends with this letter.",
    ),
    (
        "raft_engine/recipes/versions/announcing.py",
        "commands_version",
        "A member of 0.9.0 refuses a command with `since` until every member has reported that number.",
    ),
    (
        "raft_engine/recipes/replicated.py",
        "raise SnapshotDeferred",
        "A member of 0.9.0 computes another digest of a state below version 4, and would count as diverged.",
    ),
    (
        "raft_engine/recipes/replicated.py",
        "Needs(readers=",
        "A node of 0.9.0 that lacks an attribute starts unless a member names a command that reads it.",
    ),
    (
        "raft_engine/recipes/versions/removing.py",
        "change_that_needs_fingerprints",
        "A member of 0.9.0 notices neither an edit nor a retirement.",
    ),
    (
        "raft_engine/recipes/versions/admission.py",
        "PREPARATION",
        "A member of 0.9.0 would accept an edited class under the name of the entry.",
    ),
    (
        "raft_engine/recipes/stored/state_writing.py",
        "is_private",
        "0.9.0 does not restore a private attribute that is stored with an annotation, unless its commands name it.",
    ),
    (
        "raft_engine/management/routes/calls.py",
        "_Version",
        "A client of 0.9.0 sends this field with each call.",
    ),
    (
        "raft_engine/transport/forwarding.py",
        "NO_SPACE_RESULT",
        "As a leader and as a forwarding node, 0.9.0 tells a full store from an overload only by this result.",
    ),
    (
        "raft_engine/lifecycle/older_members.py",
        "member_too_old",
        "The handshake of 0.9.0 names no release, so it cannot be told from that of an older node, which should be refused.",
    ),
    (
        "raft_engine/management/convert.py",
        "birth=",
        "raftctl 0.9.0 reads only this name of `bootstrap_state`, and takes a blank node without it for a started one.",
    ),
    (
        "raft_engine/management/routes/node.py",
        "expect_life",
        "raftctl 0.9.0 sends only this name of `expect_engine_run` with a wipe.",
    ),
    (
        "raftctl/cluster/history.py",
        "expect_life",
        "The audit lines of wipes by raftctl 0.9.0 have this field. Once it is deleted, `history` merely shows the field.",
    ),
    (
        "tests/repo/test_docs.py",
        "RELEASED_ADDRESSES",
        "The programs and alerts of 0.9.0 print these addresses. The next release lists those that 0.10 prints.",
    ),
    (
        "raftctl/credentials/certificate_folder.py",
        "_EARLIER_NODE_DAYS",
        "raftctl 0.9.0 made the certificates of nodes for a year, and their renewal must not keep that lifetime.",
    ),
    (
        "raftctl/error_codes.py",
        "another_life",
        "A node of 0.9.0 sends this code in place of `incarnation_changed`.",
    ),
    (
        "raft_engine/common/installer/timers.py",
        "_PLAINTEXT_DROP_IN",
        "The timers' contexts cannot have the key insecure-allow-plaintext, because raftctl 0.9.0 refuses it.",
    ),
    (
        "deploy/systemd/raft-engine.service",
        "RAFT_ENGINE_STAY_ON_DAMAGE",
        "After a rollback, this unit runs 0.9.0, which exits on damage without the variable.",
    ),
    (
        "deploy/helm/raft/templates/_node.tpl",
        "RAFT_ENGINE_STAY_ON_DAMAGE",
        "The chart may run an image of 0.9.0, which exits on damage without the variable.",
    ),
    (
        "deploy/helm/raft/templates/_helpers.tpl",
        "raft.selectBy",
        "The pods of the chart of 0.9.0 lack the label raft-engine/node-of.",
    ),
]


@pytest.mark.parametrize(("file", "text", "reason"), LEFTOVERS, ids=[f"{file}:{text}" for file, text, _ in LEFTOVERS])
def test_each_listed_leftover_is_still_there(file, text, reason):
    assert text in (ROOT / file).read_text("utf-8"), f"delete the row, unless 0.9.0 still needs it: {reason}"
