"""What `cluster apply` decides about credentials that only the machines have."""

from __future__ import annotations

import pytest

from raft_engine.common.installer.machine import Report
from raftctl.credentials.tokens import new_token
from raftctl.errors import CtlError
from raftctl.runbook.apply.strays import decide
from tests.commands.installed_host import append, describe

TOKEN = new_token("operate", "backup-timer").line
HAS_IT = Report(clients=[str(TOKEN)])
USES_IT = Report(timers={"backups": TOKEN.digest.hex()})
REVOKED_IT = Report(revocations=[TOKEN.id])


@pytest.fixture
def folder(tmp_path):
    return describe(tmp_path)[0]


def fate(folder, other, keep=(), revoke=(), timers=()):
    strays = decide(folder, [HAS_IT, other], keep=keep, revoke=revoke, timers=timers)
    (name,) = (name for name, lines in strays._asdict().items() if lines == [TOKEN])
    return name


@pytest.mark.parametrize(
    ("other", "options", "expected"),
    [
        (HAS_IT, {}, "undecided"),
        (HAS_IT, {"keep": [TOKEN.id]}, "kept"),
        (HAS_IT, {"timers": ["backups"]}, "revoked"),
        (HAS_IT, {"timers": ["repairs"]}, "undecided"),
        (USES_IT, {}, "kept"),
        (USES_IT, {"revoke": [TOKEN.id]}, "revoked"),
        (REVOKED_IT, {}, "revoked"),
    ],
)
def test_only_an_option_a_record_or_a_timer_decides(folder, other, options, expected):
    assert fate(folder, other, **options) == expected


def test_a_deleted_line_of_a_timer_is_not_kept_silently(folder):
    append(folder.machines["node-1"] / "tokens", f"{TOKEN}\n")
    assert fate(folder, USES_IT) == "undecided"


def test_a_decision_that_would_have_no_effect_is_refused(folder):
    for options, code in [
        ({"keep": [TOKEN.id]}, "refused"),
        ({"revoke": [folder.tokens()[0].id]}, "refused"),
        ({"revoke": ["00000000"]}, "not_found_here"),
    ]:
        with pytest.raises(CtlError) as raised:
            fate(folder, REVOKED_IT, **options)
        assert raised.value.code == code


def test_a_token_in_place_of_an_id_is_not_printed(raftctl):
    assert "s3cret" not in raftctl("cluster apply --revoke s3cret", code=2).err
