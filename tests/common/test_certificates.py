"""Describing certificates: everything that `cryptography` writes is read, and nothing damaged
raises anything but ValueError.
"""

from __future__ import annotations

import ssl

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.common.certificates import read_certificate, read_certificates
from tests.certificates import CLIENT, DAY, Authority
from tests.properties import examples


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"))


def test_names_dates_and_purposes_are_read(authority):
    cert, _ = authority.issue("node-1", "node-1.Demo", "10.0.0.1", "::1", purposes=CLIENT, ends=2 * DAY)
    (found,) = read_certificates(cert.read_bytes())
    assert (found.subject, found.issuer) == ("CN=node-1", "CN=test authority")
    assert found.names == ("node-1.demo", "10.0.0.1", "::1")
    assert found.purposes == ("clientAuth",)
    assert found.serves("clientAuth")
    assert not found.serves("serverAuth")
    assert not found.is_authority
    assert found.not_after - found.not_before == 3 * DAY.total_seconds()
    der = ssl.PEM_cert_to_DER_cert(cert.read_text())
    assert found == read_certificate(der)


def test_an_authority_is_recognised_and_a_file_may_hold_several(authority, tmp_path):
    other = Authority(tmp_path, "another")
    found = read_certificates(b"comment\n" + authority.pem + other.pem)
    assert [item.subject for item in found] == ["CN=test authority", "CN=another"]
    assert all(item.is_authority for item in found)
    assert read_certificates(b"no certificate") == ()


@pytest.mark.parametrize(("days", "left"), [(1, 0.25), (90, 22.5), (120, 30), (365, 30)])
def test_a_certificate_is_renewed_in_its_last_quarter_or_month(authority, days, left):
    cert, _ = authority.node(1, begins=0 * DAY, ends=days * DAY)
    (found,) = read_certificates(cert.read_bytes())
    assert found.not_after - left * DAY.total_seconds() == found.renewal_due


@pytest.mark.slow
@settings(max_examples=examples(200), deadline=None)
@given(data=st.data())
def test_damaged_certificates_raise_only_value_errors(authority, data):
    der = bytearray(ssl.PEM_cert_to_DER_cert(authority.pem.decode()))
    for _ in range(data.draw(st.integers(1, 4))):
        der[data.draw(st.integers(0, len(der) - 1))] = data.draw(st.integers(0, 255))
    try:
        read_certificate(bytes(der[: data.draw(st.integers(0, len(der)))]))
    except ValueError:
        return


@settings(max_examples=examples(200), deadline=None)
@given(st.binary(max_size=100))
def test_random_bytes_raise_only_value_errors(data):
    try:
        read_certificate(data)
    except ValueError:
        return
