"""The content of node.toml, and the errors for invalid values: raft_engine/server/node_config.py."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import Role
from raft_engine.server.node_config import NodeConfig, load_node_config, why_not_reached
from raft_engine.server.node_settings import SETTINGS
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.types.ids import NodeId
from tests.messages import mentions
from tests.tokens import hash_token

GOOD = """
cluster = "demo"
node_id = 1
data_dir = "data/n1"
[listen]
management = "127.0.0.1:9101"
raft = "127.0.0.1:9201"
"""


def load(tmp_path: Path, text: str) -> NodeConfig:
    path = tmp_path / "node.toml"
    path.write_text(text)
    return load_node_config(path)


def complaint(tmp_path: Path, text: str) -> str:
    with pytest.raises(ConfigError) as error:
        load(tmp_path, text)
    return str(error.value)


def test_the_smallest_file_is_enough(tmp_path):
    config = load(tmp_path, GOOD)
    assert (config.cluster, config.node_id, config.data_dir) == ("demo", 1, tmp_path / "data/n1")
    assert (config.advertise.raft, config.advertise.management) == ("127.0.0.1:9201", "http://127.0.0.1:9101")
    assert config.bootstrap is None
    assert config.alarms == ()


def test_a_file_that_spells_out_the_documented_defaults_means_the_same(tmp_path):
    values = {name: one.default for name, one in SETTINGS.items() if one.default and " " not in one.default}
    values = {name: value for name, value in values.items() if not name.startswith("tls.")}  # they need files
    assert len(values) > 3
    spelled_out = "".join(f"{name} = {value}\n" for name, value in values.items())
    assert load(tmp_path, spelled_out + GOOD) == load(tmp_path, GOOD)


@pytest.mark.parametrize(
    ("advertised", "expected"),
    [
        ("http://node1", "clients are sent to 80, but the node listens on 9101"),
        ("https://node1", "clients are sent to 443"),
        ("http://node1:80", ""),
        ("http://node1:9101", ""),
    ],
)
def test_an_advertised_url_without_a_port_is_mentioned(tmp_path, advertised, expected):
    config = load(tmp_path, f'{GOOD}[advertise]\nmanagement = "{advertised}"\n')
    assert (expected in why_not_reached(config), bool(why_not_reached(config))) == (True, bool(expected))


def test_first_members_are_read_with_their_addresses(tmp_path):
    text = (
        GOOD
        + """
[bootstrap]
members = { 1 = { management = "http://127.0.0.1:9101", raft = "127.0.0.1:9201" }, 2 = { management = "http://h:1", raft = "h:2" } }
"""
    )
    assert load(tmp_path, text).bootstrap[2].raft == "h:2"


def test_engine_settings_are_taken_over(tmp_path):
    assert load(tmp_path, GOOD + "[raft]\nheartbeat_interval_ms = 20\n").raft.heartbeat_interval_ms == 20


def test_whether_plaintext_is_accepted_is_true_or_false_also_where_it_does_not_matter(tmp_path):
    message = complaint(tmp_path, GOOD + "[security]\ninsecure_allow_plaintext = 'yes'\n")
    assert mentions(message, "security.insecure_allow_plaintext", "true or false", "'yes'")


def test_the_key_value_store_is_on_disk_unless_memory_is_asked_for(tmp_path):
    assert load(tmp_path, GOOD).snapshots_to_keep == 1
    assert load(tmp_path, GOOD + "[storage]\nsnapshots_to_keep = 3\n").snapshots_to_keep == 3
    assert load(tmp_path, GOOD).state_machine == "disk"
    assert load(tmp_path, GOOD + '[state_machine]\nkind = "memory"\n').state_machine == "memory"
    message = complaint(tmp_path, GOOD + '[state_machine]\nkind = "tape"\n')
    assert mentions(message, "state_machine.kind", "disk or memory", "'tape'")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (GOOD + "[storage]\nsnapshots_to_keep = 0\n", ["storage.snapshots_to_keep must be 1 to 1000, not 0"]),
        (GOOD + "[state_machine]\nkinds = 'disk'\n", ["state_machine.kinds is not a setting", "'kind'"]),
        ("clutser = 'x'\n" + GOOD, ["clutser is not a setting", "'cluster'"]),
        ("[node]\n" + GOOD, ["cluster is in [node]; move it above the first [section]"]),
        (GOOD + "managment = 'x'\n", ["listen.managment is not a setting", "'management'"]),
        (GOOD + "[raft]\nheartbeat_intervall_ms = 1\n", ["raft.heartbeat_intervall_ms", "'heartbeat_interval_ms'"]),
        (GOOD + "[kv]\nreserve_bytes = 48\n", ["kv.reserve_bytes", "32 MiB"]),
        (GOOD + "[kv]\nreserve_bytes = -1\n", ["kv.reserve_bytes", "32 MiB"]),
        (GOOD + "forward_writes = true\n", ["listen.forward_writes is not a setting", "[kv]"]),
        (GOOD + "[raft]\nforward_writes = true\n", ["raft.forward_writes is not a setting", "[kv]"]),
        (GOOD + "[security]\ntoken = 'x'\n", ["security.token is not a setting", "'tokens'"]),
        (GOOD + "[bootstrap]\nmember = {}\n", ["bootstrap.member is not a setting", "'members'"]),
    ],
)
def test_an_unknown_key_is_named_with_its_nearest_known_one(tmp_path, text, words):
    message = complaint(tmp_path, text)
    assert all(word in message for word in words), message


@pytest.mark.parametrize(
    ("old", "new", "word"),
    [
        ('cluster = "demo"', "", "cluster is missing"),
        ('cluster = "demo"', "cluster = 5", "cluster must be a string"),
        ('cluster = "demo"', 'cluster = ""', "cluster must be 1 to 64"),
        ("node_id = 1", "node_id = 0", "positive integer"),
        ("node_id = 1", "node_id = true", "node_id must be an integer"),
        ("node_id = 1", 'node_id = "one"', "node_id must be an integer"),
        ("node_id = 1", 'node_id = "1.000"', "node_id must be an integer"),
        ('data_dir = "data/n1"', "", "data_dir is missing"),
        ('data_dir = "data/n1"', 'data_dir = ""', "data_dir must name a directory that only this node uses, not ''"),
        ('data_dir = "data/n1"', 'data_dir = "a\\u0000b"', "data_dir must name a directory"),
        ('raft = "127.0.0.1:9201"', "", "listen.raft is missing"),
        ('raft = "127.0.0.1:9201"', 'raft = "127.0.0.1"', "listen.raft must be host:port"),
        ('raft = "127.0.0.1:9201"', 'raft = "127.0.0.1:99999"', "listen.raft must be host:port"),
        ('raft = "127.0.0.1:9201"', 'raft = "http://127.0.0.1:1"', "listen.raft must be host:port"),
        ("[listen]", "listen = 3\n[advertise]", "listen must be a table"),
        ("cluster", "= broken", "is not TOML"),
    ],
)
def test_a_wrong_value_is_named(tmp_path, old, new, word):
    assert word in complaint(tmp_path, GOOD.replace(old, new))


@pytest.mark.parametrize(
    ("section", "word"),
    [
        ('[advertise]\nmanagement = "127.0.0.1:9101"', "advertise.management must be a URL"),
        ('[advertise]\nraft = "0.0.0.0:9201"', "to which other nodes cannot connect"),
        ('[bootstrap]\nmembers = { 2 = { management = "http://h:1", raft = "h:2" } }', "does not name this node"),
        ('[bootstrap]\nmembers = { one = { management = "http://h:1", raft = "h:2" } }', "a positive integer"),
        ("[bootstrap]\nmembers = { 1 = { management = 'http://h:1' } }", "bootstrap.members.1.raft is missing"),
        ("[raft]\nelection_timeout_min_ms = 10\nheartbeat_interval_ms = 50", "must be below"),
        ("[raft]\nheartbeat_interval_ms = 'fast'", "heartbeat_interval_ms"),
        ("[security]\nallowed_hosts = [1]", "security.allowed_hosts"),
        ("[security]\ntokens = 'absent'", "absent cannot be read"),
    ],
)
def test_a_wrong_section_is_named(tmp_path, section, word):
    assert word in complaint(tmp_path, GOOD + section + "\n")


def test_numbers_and_switches_may_be_quoted_as_templates_write_them(tmp_path):
    path = tmp_path / "node.toml"
    quoted = '[raft]\nelection_timeout_min_ms = "200"\nenable_elect = "false"\n[storage]\nsnapshots_to_keep = "3"\n'
    path.write_text(GOOD.replace("node_id = 1", 'node_id = "1"') + quoted, "utf-8")
    config = load_node_config(path)
    assert (1, 3) == (config.node_id, config.snapshots_to_keep)
    assert (200, False) == (config.raft.election_timeout_min_ms, config.raft.enable_elect)


@pytest.mark.parametrize("number", [0.5, 0.125, 1.5, 2])
def test_a_fraction_may_be_quoted(tmp_path, number):
    path = tmp_path / "node.toml"
    path.write_text(f'{GOOD}[raft]\napi_batch_linger_ms = "{number}"\n', "utf-8")
    assert number == load_node_config(path).raft.api_batch_linger_ms


@pytest.mark.parametrize("text", ["1.000", "0,5", "nan"])
def test_a_quoted_fraction_that_is_unclear_is_refused(tmp_path, text):
    path = tmp_path / "node.toml"
    path.write_text(f'{GOOD}[raft]\napi_batch_linger_ms = "{text}"\n', "utf-8")
    with pytest.raises(ConfigError, match="must be a number"):
        load_node_config(path)


def test_endless_nesting_is_no_traceback(tmp_path):
    path = tmp_path / "node.toml"
    path.write_text("cluster = " + "[" * 2000, "utf-8")
    with pytest.raises(ConfigError, match="not TOML"):
        load_node_config(path)


def test_a_missing_file_is_reported(tmp_path):
    with pytest.raises(ConfigError, match="not exist"):
        load_node_config(tmp_path / "absent.toml")


@pytest.mark.parametrize("key", ["management", "raft"])
def test_an_address_others_can_reach_is_refused(tmp_path, key):
    text = GOOD.replace(f'{key} = "127.0.0.1', f'{key} = "192.0.2.1')
    message = complaint(tmp_path, text)
    assert f"listen.{key} (192.0.2.1:" in message
    assert "insecure_allow_plaintext" in message


def test_tokens_are_read_from_their_file_beside_the_node_file(tmp_path):
    (tmp_path / "tokens").write_text(f"operate bot {hash_token('secret')}\n")
    security = load(tmp_path, GOOD + '[security]\ntokens = "tokens"\n').security
    assert [(token.role, token.name) for token in security.tokens] == [(Role.OPERATE, "bot")]


@pytest.mark.parametrize(("mode", "codes"), [(0o600, []), (0o400, []), (0o644, ["tokens_exposed"])])
def test_hashes_that_other_users_can_read_are_an_alarm(tmp_path, mode, codes):
    (tmp_path / "tokens").write_text(f"operate bot {hash_token('secret')}\n")
    (tmp_path / "tokens").chmod(mode)
    assert codes == [alarm.code for alarm in load(tmp_path, GOOD + '[security]\ntokens = "tokens"\n').alarms]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may give files away")
def test_tokens_of_another_user_are_an_alarm(tmp_path):
    (tmp_path / "tokens").write_text(f"operate bot {hash_token('secret')}\n")
    (tmp_path / "tokens").chmod(0o600)
    os.chown(tmp_path / "tokens", 12345, -1)
    [alarm] = load(tmp_path, GOOD + '[security]\ntokens = "tokens"\n').alarms
    assert "belongs to user 12345" in alarm.detail


def test_further_hosts_are_answered_for(tmp_path):
    security = load(tmp_path, GOOD + '[security]\nallowed_hosts = ["raft.example"]\n').security
    assert security.answers_for("raft.example:9101")
    assert not security.answers_for("evil.example:9101")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_means_the_same_however_an_editor_saves_it(tmp_path, encoding):
    (tmp_path / "node.toml").write_bytes(GOOD.replace("\n", "\r\n").encode(encoding))
    assert load_node_config(tmp_path / "node.toml") == load(tmp_path, GOOD)


def test_paths_are_those_that_their_writer_means(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for written, meant in (("~/orders", "home/orders"), ("data ", "data"), ("$HOME/orders", "home/orders")):
        assert load(tmp_path, GOOD.replace("data/n1", written)).data_dir == tmp_path / meant


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ('"demo"', "\u201cdemo\u201d", "has typographic quotes in line 2"),
        (
            'data_dir = "data/n1"\n[listen]',
            '[listen]\ndata_dir = "data/n1"',
            "data_dir is in [listen]; move it above the first [section]",
        ),
        (
            "127.0.0.1:9101",
            "0.0.0.0:9101",
            'listen.management means every address of this machine; name the address that other nodes should use: [advertise] management = "http://',
        ),
        ("data/n1", "$NOT_SET_ANYWHERE/n1", "data_dir: '$NOT_SET_ANYWHERE/n1': the variable NOT_SET_ANYWHERE is not set"),
        (
            "[listen]",
            '[security]\nallowed_hosts = ["*.example"]\n[listen]',
            "security.allowed_hosts: '*.example' has a wildcard",
        ),
    ],
)
def test_the_cause_of_an_ordinary_slip_is_named(tmp_path, old, new, words):
    assert words in complaint(tmp_path, GOOD.replace(old, new))


def test_hosts_are_answered_for_as_clients_spell_them(tmp_path):
    config = load(tmp_path, GOOD + '[security]\nallowed_hosts = ["http://Node1:9101", "m\u00fcller.example"]\n')
    assert config.security.answers_for("node1:9101")
    assert config.security.answers_for("xn--mller-kva.example")


def test_a_digest_is_taken_as_sha256sum_prints_it(tmp_path):
    (tmp_path / "tokens").write_text(f"admin ann {hash_token('secret')}  -\n")
    (tmp_path / "tokens").chmod(0o600)
    config = load(tmp_path, GOOD + '[security]\ntokens = "tokens"\n')
    assert ["ann"] == [token.name for token in config.security.tokens]


# --- a file that is a link ------------------------------------------------------------------------


@pytest.fixture
def linked(tmp_path: Path) -> Path:
    """`etc/node.toml` leads to `release/node.toml`."""
    for name in ("etc", "release"):
        (tmp_path / name).mkdir()
    (tmp_path / "release" / "node.toml").write_text(GOOD)
    (tmp_path / "etc" / "node.toml").symlink_to("../release/node.toml")
    return tmp_path.resolve()


def started(path: Path) -> None:
    path.parent.mkdir(exist_ok=True)
    directory = DataDir(path, "demo", NodeId(1))
    directory.mark_log_created()
    directory.close()


def test_a_relative_directory_is_found_from_the_place_of_the_file_as_it_was_given(linked):
    config = load_node_config(linked / "etc" / "node.toml")
    assert (config.data_dir, config.alarms) == (linked / "etc" / "data" / "n1", ())


def test_the_working_directory_keeps_its_links_as_well(linked, monkeypatch):
    (linked / "current").symlink_to("release")
    monkeypatch.chdir(linked / "current")
    monkeypatch.setenv("PWD", str(linked / "current"))
    assert load_node_config(Path("node.toml")).data_dir == linked / "current" / "data" / "n1"
    monkeypatch.setenv("PWD", str(linked / "etc"))
    assert load_node_config(Path("node.toml")).data_dir == linked / "release" / "data" / "n1"


def test_data_that_an_older_version_put_beside_the_linked_file_is_used_and_reported(linked):
    started(linked / "release" / "data" / "n1")
    config = load_node_config(linked / "etc" / "node.toml")
    assert config.data_dir == linked / "release" / "data" / "n1"
    (alarm,) = config.alarms
    assert alarm.code == "data_dir_of_link"
    assert str(linked / "etc" / "data" / "n1") in alarm.detail
    assert alarm.hint == f'set data_dir = "{linked}/release/data/n1" in its node.toml'


@pytest.mark.slow
def test_data_in_both_places_is_for_the_operator_to_decide(linked):
    for name in ("release", "etc"):
        started(linked / name / "data" / "n1")
    with pytest.raises(ConfigError, match="hold data of this node; name the right one"):
        load_node_config(linked / "etc" / "node.toml")


def test_tokens_are_found_beside_the_link_or_beside_the_file(linked):
    (linked / "release" / "node.toml").write_text(GOOD + "[security]\ntokens = 'tokens'\n")
    (linked / "release" / "tokens").write_text(f"read one {hash_token('1')}\n")
    assert [token.name for token in load_node_config(linked / "etc" / "node.toml").security.tokens] == ["one"]
    (linked / "etc" / "tokens").write_text(f"read two {hash_token('2')}\n")
    assert [token.name for token in load_node_config(linked / "etc" / "node.toml").security.tokens] == ["two"]
