"""Connections to members of etcd that are away for a while."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from raftctl.client.etcd.channel import Channels
from raftctl.client.http_types import Tls
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.deadline import Deadline
from raftctl.errors import CtlError

_TRIES = 8
_LIMIT_S = 30.0
"""With gRPC's own waits, the eighth try comes after some 40 s."""


@pytest.mark.full
def test_a_member_that_is_away_is_tried_again_soon():
    tried = threading.Semaphore(0)
    with socket.create_server(("127.0.0.1", 0)) as server:

        def refuse() -> None:
            for _ in range(_TRIES):
                server.accept()[0].close()
                tried.release()

        threading.Thread(target=refuse, daemon=True).start()
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        channels = Channels(tls=Tls(), login=None, deadline=Deadline(_LIMIT_S), changes=UnconfirmedChanges())
        for _ in range(_TRIES):
            while not tried.acquire(timeout=0.1):
                with pytest.raises(CtlError) as failed:
                    channels.read(url, "Maintenance/Status", within_s=_LIMIT_S)
                assert failed.value.code == "unreachable"
        channels.close()


def error_of(answer, *, is_change=False):
    """Return the error of a call to a member that ends each call with `answer(method)`."""

    class Member(grpc.GenericRpcHandler):
        def service(self, details):
            return grpc.unary_unary_rpc_method_handler(
                lambda _, call: call.abort(grpc.StatusCode.UNKNOWN, answer(details.method))
            )

    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [Member()])
        url = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        channels = Channels(tls=Tls(), login=None, deadline=Deadline(0.0), changes=UnconfirmedChanges())
        try:
            with pytest.raises(CtlError) as failed:
                (channels.change if is_change else channels.read)(url, "Maintenance/Status", within_s=_LIMIT_S)
        finally:
            channels.close()
            server.stop(None).wait()
    return failed.value


@pytest.mark.parametrize(
    ("answer", "code"),
    [
        ("write db.tmp.1: no space left on device", "outcome_unknown"),
        ("open db.tmp.1: permission denied", "outcome_unknown"),
        ("etcdserver: too many learner members in cluster", "refused"),
        ("etcdserver: user name not found", "unauthorized"),
    ],
)
def test_a_failure_in_the_middle_of_a_change_is_no_refusal(answer, code):
    assert error_of(lambda _method: answer, is_change=True).code == code


@pytest.mark.slow
def test_status_of_a_member_that_hangs_does_not_advise_status(raftctl):
    with socket.create_server(("127.0.0.1", 0)) as server:
        line = f"status --engine etcd -e 127.0.0.1:{server.getsockname()[1]} --request-timeout 200ms"
        assert "may have been started without a quorum" in raftctl(line, code=4).err
