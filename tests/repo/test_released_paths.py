"""Import paths that released files and programs use."""

import pkgutil
from importlib import import_module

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


@pytest.mark.parametrize(
    ("released", "present"),
    [
        ("kv.disk_store", "kv.disk.disk_store"),
        ("kv.connections", "kv.sqlite.connections"),
        ("kv.database", "kv.sqlite.database"),
    ],
)
def test_a_moved_module_keeps_its_released_path(released, present):
    assert import_module(f"raft_engine.{released}") is import_module(f"raft_engine.{present}")
