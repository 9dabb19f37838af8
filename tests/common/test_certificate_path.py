"""Which certificates vouch for one, and which are only in the same files."""

from __future__ import annotations

import time

import pytest

from raft_engine.common.certificate_path import path_in_use
from raft_engine.common.certificates import read_certificates
from tests.certificates import DAY, Authority


@pytest.fixture(scope="module")
def known(tmp_path_factory):
    folder = tmp_path_factory.mktemp("path")
    root = Authority(folder, "Root", ends=900 * DAY)
    retired = Authority(folder, "Retired", begins=-9 * DAY, ends=-DAY)
    issuing = Authority(folder, "Issuing", issuer=root, ends=2 * DAY)
    authorities = {
        "root": root,
        "retired": retired,
        "issuing": issuing,
        "expired": Authority(folder, "Root", key_of=root, begins=-9 * DAY, ends=-DAY),
        "future": Authority(folder, "Root", key_of=root, begins=DAY),
        "namesake": Authority(folder, "Root"),
        "cross": Authority(folder, "Root", key_of=root, issuer=retired, begins=-9 * DAY, ends=-DAY),
        "renewed": Authority(folder, "Issuing", key_of=issuing, issuer=root),
    }
    files = {name: one.pem for name, one in authorities.items()} | {"node": issuing.node(1)[0].read_bytes()}
    return {name: read_certificates(pem)[0] for name, pem in files.items()}


@pytest.mark.parametrize(
    ("chain", "trusted", "expected"),
    [
        ("node issuing", "root", "node issuing root"),
        ("node root issuing", "retired root", "node issuing root"),
        ("node issuing", "expired root future namesake", "node issuing root"),
        ("node issuing", "expired namesake", "node issuing expired"),
        ("node issuing cross", "retired root", "node issuing root"),
        ("node issuing cross", "retired", "node issuing cross retired"),
        ("node issuing renewed", "root", "node renewed root"),
        ("node", "issuing expired", "node issuing"),
        ("node issuing root", "namesake", "node issuing"),
        ("root", "root", "root"),
    ],
)
def test_the_path_has_only_what_a_handshake_uses(known, chain, trusted, expected):
    path = path_in_use([known[name] for name in chain.split()], [known[name] for name in trusted.split()], time.time())
    names = {certificate: name for name, certificate in known.items()}
    assert expected == " ".join(names[one] for one in path.certificates)
