"""Logins at etcd: the password stays secret, and a login that did not finish is reported as that."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from unittest import mock

import grpc
import pytest
import tomlkit
from hypothesis import given
from hypothesis import strategies as st

from raftctl.advice import Command
from raftctl.client.etcd.channel import Channels, Login
from raftctl.client.etcd.protobuf import decode, encode, texts
from raftctl.client.http_types import Tls
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.config.etcd_user import masked_in_toml
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.output.render import Output
from raftctl.runbook.drivers.command import environment_for
from raftctl.runbook.etcd.restore import EtcdRestore
from raftctl.session import Session

STATUS = "Maintenance/Status"
LIMIT_S = 60.0


class Member(grpc.GenericRpcHandler):
    """Ends each login with `login_error`, and each call without a token with `denial`, unless these are empty."""

    def __init__(self, login_error, denial):
        self.login_error = login_error
        self.denial = denial
        self.logins = []
        self.token = "token"
        self.limits_s = []

    def service(self, details):
        if details.method.endswith("Snapshot"):
            return grpc.unary_stream_rpc_method_handler(lambda request, call: iter([self.answer(request, call), b"rest"]))
        return grpc.unary_unary_rpc_method_handler(self.log_in if details.method.endswith("Authenticate") else self.answer)

    def log_in(self, request, call):
        self.logins.append((*texts(decode(request), 1), *texts(decode(request), 2)))
        self.limits_s.append(call.time_remaining())
        if self.login_error:
            call.abort(grpc.StatusCode.UNKNOWN, f"etcdserver: {self.login_error}")
        return encode({2: self.token})

    def answer(self, _request, call):
        if self.denial and "token" not in dict(call.invocation_metadata()):
            call.abort(grpc.StatusCode.UNKNOWN, f"etcdserver: {self.denial}")
        if dict(call.invocation_metadata()).get("token", self.token) != self.token:
            call.abort(grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
        return b"reply"


@pytest.fixture
def serve():
    def start(login_error="", denial="user name not found"):
        member = Member(login_error, denial)
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(1)), [member])
        member.url = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        member.options = f"--engine etcd -e {member.url} --request-timeout 1h --timeout 2h"
        server.start()
        stack.callback(lambda: server.stop(None).wait())
        return member

    with ExitStack() as stack:
        yield start


@pytest.fixture
def channels():
    login = Login("root", "plum", LIMIT_S)
    with closing(Channels(tls=Tls(), login=login, deadline=Deadline(0.0), changes=UnconfirmedChanges())) as made:
        yield made


@pytest.mark.parametrize("denial", ["user name is empty", "user name not found", "permission denied"])
@pytest.mark.parametrize(
    ("login_error", "code"),
    [("request timed out", "no_leader"), ("too many requests", "refused"), ("authentication failed", "unauthorized")],
)
def test_the_error_of_the_login_is_reported(serve, channels, login_error, denial, code):
    url = serve(login_error, denial).url
    for call in (channels.read, channels.change, channels.stream):
        with pytest.raises(CtlError) as failed:
            list(call(url, STATUS, within_s=LIMIT_S))
        assert failed.value.code == code


def test_a_wrong_password_gets_no_advice_to_pass_one(serve, channels):
    with pytest.raises(CtlError) as failed:
        channels.read(serve("authentication failed, invalid user ID or password").url, STATUS, within_s=LIMIT_S)
    assert ("spaces" in str(failed.value.hint), "--password-file" in str(failed.value.hint)) == (True, False)


def test_a_stream_logs_in_again_if_the_token_has_expired(serve, channels):
    member = serve()
    channels.read(member.url, STATUS, within_s=LIMIT_S)
    member.token = "later"
    assert list(channels.stream(member.url, "Maintenance/Snapshot", within_s=LIMIT_S)) == [b"reply", b"rest"]


def test_a_member_that_is_cut_off_prevents_no_login_at_another(serve, channels):
    with pytest.raises(CtlError):
        channels.read(serve("request timed out").url, STATUS, within_s=LIMIT_S)
    assert channels.read(serve().url, STATUS, within_s=LIMIT_S) == b"reply"


def test_a_failed_login_is_repeated_only_for_a_call_that_needs_it(serve, channels, monkeypatch):
    monkeypatch.setattr("raftctl.client.etcd.channel._LOGIN_PAUSE_S", 0.0)
    member = serve("request timed out", denial="")
    for _ in range(3):
        channels.read(member.url, STATUS, within_s=LIMIT_S)
    assert len(member.logins) == 1
    member.login_error = ""
    member.denial = "permission denied"
    assert channels.read(member.url, STATUS, within_s=LIMIT_S) == b"reply"


@pytest.mark.slow
@pytest.mark.parametrize("command", ["status", "health", "doctor"])
@pytest.mark.parametrize(("login_error", "code"), [("request timed out", 11), ("authentication failed", 12)])
def test_a_lost_quorum_is_told_from_a_wrong_password(raftctl, serve, command, login_error, code):
    result = raftctl(f"{command} {serve(login_error).options} --user root:plum", code=code)
    assert ("quorum" in result.out + result.err) == (code == 11)
    assert "--token-file" not in result.out + result.err


def test_a_restore_is_not_rolled_back_while_a_login_hides_what_a_member_serves(raftctl, serve, monkeypatch):
    url = serve("request timed out").url
    restore = EtcdRestore(mock.Mock(members={1: mock.Mock(client_urls=(url,), peer_urls=(url,))}))
    restore.state = mock.Mock(serves=False)
    for name in ("_successor", "_note_serving", "_has_served_unseen"):
        monkeypatch.setattr(restore, name, lambda *_: None)
    with closing(Session(Flags(engine=Engine.ETCD, endpoint=[url], user="root:plum", request_timeout="1m"))) as session:
        run = mock.Mock(session=session, poll=lambda *_, **__: lambda: False)
        with pytest.raises(CtlError) as failed:
            restore.why_no_undo(run)
    assert failed.value.code == "no_leader"


def test_a_login_gets_the_request_timeout(raftctl, serve):
    member = serve("authentication failed")
    raftctl(f"status {member.options} --user root:plum", code=12)
    assert round(member.limits_s[0] / 3600) == 1


@pytest.mark.parametrize(
    ("options", "variables", "sent"),
    [
        ("--user root:plum:2", {}, ("root", "plum:2")),
        ("", {"RAFTCTL_USER": "root:plum"}, ("root", "plum")),
        ("--user root:plum", {"RAFTCTL_PASSWORD": "plum"}, ("root", "plum")),
        ("--user team:ann", {"RAFTCTL_PASSWORD": "plum"}, ("team:ann", "plum")),
    ],
)
def test_the_password_goes_only_to_etcd(raftctl, serve, monkeypatch, options, variables, sent):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    member = serve("authentication failed")
    result = raftctl(f"status -v {member.options} {options}", code=12)
    assert set(member.logins) == {sent}
    assert "plum" not in result.out + result.err
    assert variables.keys().isdisjoint(environment_for("ssh"))


def test_advice_does_not_repeat_the_password():
    [command] = Output(Settings(Flags(user="root:plum"))).aim(Command("doctor")).commands
    assert "NAME:PASSWORD" in command.argv


@pytest.mark.parametrize(
    "line", ["-e --user root:plum status", "status -c --user root:plum", "status --all-contexts --user root:plum"]
)
def test_a_usage_error_does_not_quote_the_password(raftctl, line):
    assert "plum" not in raftctl(line, code=2).err


def test_a_context_stores_only_the_name(raftctl):
    added = raftctl("context add cp --engine etcd -e http://127.0.0.1:1 --user root:plum -o json")
    assert added.document["warnings"]
    assert raftctl("context show cp -o json").data["user"] == "root"
    assert "plum" not in added.out + raftctl.config.read_text()


@pytest.mark.parametrize("line", ["context show", "context show -o json", "config view", "config view -o json"])
def test_a_password_in_the_file_is_not_shown(raftctl, line):
    raftctl.config.write_text(raftctl.config.read_text() + "user = 'root:plum'\n")
    assert "plum" not in raftctl(line).out


@pytest.mark.slow
@given(st.text())
def test_any_stored_password_is_masked(password):
    assert masked_in_toml(tomlkit.dumps({"user": f"root:{password}"})) == 'user = "root:…"\n'


def test_a_password_in_place_of_its_file_is_not_printed(raftctl):
    done = raftctl("status --engine etcd -e 127.0.0.1:1 --user root --password-file tulip-42", code=3)
    assert "tulip-42" not in done.out + done.err


@pytest.mark.parametrize("source", ["option", "etcdctl"])
def test_a_password_goes_to_another_machine_only_over_tls(raftctl, monkeypatch, source):
    monkeypatch.setattr(Channels, "_open", lambda *_: pytest.fail("a connection was opened"))
    options = "-e 127.0.0.1:1,192.0.2.1:2379 --user root:plum"
    if source == "etcdctl":
        monkeypatch.setenv("ETCDCTL_ENDPOINTS", "192.0.2.1:2379")
        monkeypatch.setenv("ETCDCTL_USER", "root:plum")
        raftctl("context remove demo")
        options = ""
    refused = raftctl(f"status --engine etcd {options}", code=3)
    assert "--insecure-allow-plaintext" in refused.err


def test_no_password_goes_to_the_plaintext_address_of_a_member(channels, monkeypatch):
    monkeypatch.setattr(Channels, "_open", lambda *_: pytest.fail("a connection was opened"))
    with pytest.raises(CtlError) as refused:
        channels.read("http://192.0.2.1:2379", STATUS, within_s=LIMIT_S)
    assert refused.value.code == "plaintext_refused"


@pytest.mark.slow
def test_the_permission_lets_a_password_go_without_tls(raftctl, serve, resolver):
    member = serve()
    resolver.answers["etcd.test"] = ["127.0.0.1"]
    options = member.options.replace("127.0.0.1", "etcd.test")
    raftctl(f"status {options} --user root:plum --insecure-allow-plaintext", code=4)  # the member's reply is no status
    assert ("root", "plum") in member.logins
