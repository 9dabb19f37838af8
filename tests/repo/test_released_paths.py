"""Import paths that released files and programs use."""

import pkgutil

import pytest


@pytest.mark.parametrize(
    "name",
    [
        "raft_engine.common.alarm_codes:ACCEPTED_ALARMS",
        "raft_engine.common.certificates:read_certificates",
        "raft_engine.common.limits:LAG_MAX",
        "raft_engine.service.served_class:state_kind_named",
    ],
)
def test_a_released_helm_chart_finds_what_it_imports_from_a_newer_image(name):
    assert pkgutil.resolve_name(name)
