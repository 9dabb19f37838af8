"""Disables the service and the timers of a node that was removed from its cluster. No file is deleted."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from raft_engine.common.installer.credentials import credentials_in
from raft_engine.common.installer.data import directory_of, identity_in
from raft_engine.common.installer.machine import ETC, Changes, InstallError, Report, Request, property_of, run, text_of
from raft_engine.common.installer.record import load_record
from raft_engine.common.installer.service import Service
from raft_engine.common.installer.settings import SETTINGS_FILE, Settings, present_settings
from raft_engine.common.installer.timers import TIMERS, digest_of_token
from raft_engine.common.settings.service_layout import SERVICE_UNIT
from raft_engine.common.system.paths import exists


def disable(request: Request, service: Service) -> Report:
    """Stop and disable the node's units. A machine that has another node, or none, stays as it is.

    Raises:
        InstallError: Nothing shows which node the service runs, or systemd failed.
    """
    changes = Changes()
    settings = present_settings() or load_record().sent
    is_running_or_enabled = not service.is_new
    if not settings and is_running_or_enabled:
        raise InstallError(f"{SETTINGS_FILE} does not say which node the service runs")
    if not _has_node(request, settings):
        return changes.report
    _plan_timers_and_report_tokens(settings, changes)
    if is_running_or_enabled:
        calls = [partial(run, "systemctl", verb, SERVICE_UNIT) for verb in ("stop", "disable")]
        changes.add(f"stop and disable {SERVICE_UNIT}", *calls)
    if not request.dry_run:
        changes.make()
    return changes.report


def _plan_timers_and_report_tokens(settings: Settings, changes: Changes) -> None:
    """Add the changes that disable the timers, and report the hash of each timer's token that the machine has."""
    for name, timer in TIMERS.items():
        unit = timer.unit.format(settings["cluster"])
        if exists(ETC / timer.token):
            changes.report.timers[name] = digest_of_token(timer)
        if property_of(unit, "UnitFileState") == "enabled":
            changes.add(f"disable {unit}", partial(run, "systemctl", "disable", "--now", unit))


def _has_node(request: Request, settings: Settings) -> bool:
    """Return whether the machine has the request's node.

    Two clusters may have one name, so the cluster id in the data decides. For a node without data, the CA does.
    """
    if str(settings.get("cluster")).lower() != request.cluster.lower():
        return False
    if str(settings.get("node_id")) != str(request.node):
        return False
    with suppress(ValueError):  # data_dir is no path
        if cluster_id := identity_in(directory_of(settings)).get("cluster_id"):
            return cluster_id in request.cluster_ids
    ca_file = ETC / str(settings.get("tls.ca"))
    authorities_here = credentials_in(text_of(ca_file))
    authorities_of_request = credentials_in(request.files["ca.crt"])
    return bool(authorities_here & authorities_of_request)
