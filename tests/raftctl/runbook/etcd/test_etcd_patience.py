"""How long a run waits for a new member of etcd."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftctl.client.etcd.metrics import metrics_of
from raftctl.errors import CtlError
from raftctl.runbook.etcd.patience import while_progressing
from tests.raftctl.etcd_replies import Replies, client_of

pytestmark = pytest.mark.usefixtures("clock")

NEW_ID = "d"
WAITS_NEEDED = 5


def page(*, running, failures=0, to=NEW_ID):
    return (
        f'etcd_network_snapshot_send_inflights_total{{To="{to}"}} {running}\n'
        f'etcd_network_snapshot_send_failures{{To="{to}"}} {failures}\n'
    )


def count_waits(*, metrics="", applied=(), has_timeout=False, code="not_observed"):
    """`applied` is the member's entry at the start and after each wait. Without it, the member does not answer."""
    replies, waits = Replies({"m1": 90, "m2": 90} | ({"m3": applied[0]} if applied else {})), []
    replies.metrics = lambda _url, _within_s: metrics_of(metrics, 0.0)
    client = client_of(replies)
    run = SimpleNamespace(client=client, session=SimpleNamespace(etcd=client), note=lambda _text: None)

    def wait():
        waits.append(code)
        if len(waits) < len(applied):
            replies.applied["m3"] = applied[len(waits)]
        if len(waits) < WAITS_NEEDED:
            raise CtlError(code, "late")
        return "done"

    try:
        return while_progressing(run, NEW_ID, SimpleNamespace(has_timeout=has_timeout), wait), len(waits)
    except CtlError as error:
        return error.message, len(waits)


@pytest.mark.slow
@pytest.mark.parametrize("progress", [{"metrics": page(running=1, failures=2)}, {"applied": [1, 2, 3, 4, 5]}])
def test_only_the_default_limit_is_extended_by_progress(progress):
    assert count_waits(**progress) == ("done", WAITS_NEEDED)
    assert count_waits(**progress, has_timeout=True) == ("late", 1)
    assert count_waits(**progress, code="command_failed") == ("late", 1)


@pytest.mark.parametrize("metrics", ["", page(running=0), page(running=1, failures=3), page(running=1, to="c")])
def test_a_member_without_a_promising_transfer_gets_no_more_time(metrics):
    assert count_waits(metrics=metrics) == ("late", 1)


@pytest.mark.slow
@pytest.mark.parametrize("applied", [[1], [1, 2, 3]])
def test_the_first_wait_without_headway_is_the_last(applied):
    assert count_waits(applied=applied) == ("late", len(applied))
