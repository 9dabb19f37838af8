"""Rules of `raftctl doctor` about tokens and settings, which each node reads from its own files.

A difference in the tokens, `tls.refuse`, `tls.domain` or `tls.accept_expired` is a warning. Any other
difference is only `info`. Host names are not compared, because one machine may have several.
"""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final

from raft_engine.common.deployment import SHIPPED
from raftctl.advice import NAME, Advice, Command
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.cluster import pods
from raftctl.cluster.models import Client, NodeSettings
from raftctl.cluster.observation import Observation
from raftctl.credentials.renewal import in_folder
from raftctl.credentials.tokens import TOKENS_FILE, owner_name
from raftctl.text import listed, node_list, quoted

_OF_ACCESS: Final = ("tls.refuse", "tls.accept_expired", "tls.domain")
"""Settings that decide which peers and clients are admitted."""
_SHARED: Final = (*_OF_ACCESS, "raft.", "storage.", "kv.", "security.trusted_proxies")
"""Settings that should be equal on all nodes. The others are specific to a node, or have a rule of
their own.
"""


def _tokens(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report nodes whose clients differ from those of other nodes, or from those in the admin's tokens file."""
    reporting = _reported_settings(facts)
    everyone = {client for one in reporting.values() for client in one.clients}
    outdated = [node for node, is_same in facts.has_tokens_file.items() if not is_same]

    for node, own in reporting.items():
        if everyone and not own.clients:
            evidence = "accepts every client without a token, but other nodes require one"
            fix = Advice(_to_copy_tokens(facts, [node]), "set security.tokens in its node.toml")
            yield Diagnosis(Severity.WARN, evidence, fix, node=node)

    lacking = _nodes_by_missing_clients(facts, everyone, outdated)
    for missing, nodes in lacking.items():
        evidence = f"{node_list(nodes, 'does', 'do')} not accept {listed(missing)}, but other nodes do"
        yield Diagnosis(Severity.WARN, evidence, _to_copy_tokens(facts, outdated or reporting))

    revoked = sorted({one.name for one in everyone - {*facts.own_clients}})
    # Nodes that differ from the admin's file get a finding of their own if they still accept a revoked client, or if
    # no finding above has told the operator to copy the file.
    is_partly_revoked = bool(revoked) and any(facts.has_tokens_file.values())
    if outdated and (is_partly_revoked or not lacking):
        yield _outdated_tokens(facts, outdated, revoked)
    yield from _by_name(facts)


def _nodes_by_missing_clients(
    facts: DoctorInput, everyone: set[Client], outdated: Sequence[int]
) -> dict[tuple[str, ...], list[int]]:
    """Group the nodes that require tokens by the clients that they lack. Each client is given as `NAME (ROLE)`.

    Args:
        everyone: The clients that any node accepts.
        outdated: The nodes whose tokens differ from the admin's tokens file.
    """
    lacking: dict[tuple[str, ...], list[int]] = {}
    for node, own in _reported_settings(facts).items():
        if not own.clients:
            continue
        if outdated and facts.has_tokens_file.get(node):
            continue  # the node has the admin's tokens file, so any client that the node lacks was revoked
        missing = tuple(sorted(f"{one.name} ({one.role})" for one in everyone - {*own.clients}))
        if missing:
            lacking.setdefault(missing, []).append(node)
    return lacking


def _outdated_tokens(facts: DoctorInput, nodes: Sequence[int], revoked: Sequence[str]) -> Diagnosis:
    """Return the finding about nodes that lack the admin's tokens file.

    It is only a remark if nothing shows that this file is meant for the nodes.
    """
    is_for_nodes = any(facts.has_tokens_file.values()) or any(one.role == "admin" for one in facts.own_clients)
    evidence = f"the tokens on {node_list(nodes)} differ from those in {facts.certificate_folder / TOKENS_FILE}"
    if is_for_nodes and revoked:
        evidence += f", and still include {listed(revoked)}"
    return Diagnosis(Severity.WARN if is_for_nodes else Severity.INFO, evidence, _to_copy_tokens(facts, nodes))


def _by_name(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report tokens files that admit certificates by their owner's name.

    Versions before 0.4.0 wrote such lines. With such a line, a new certificate of the owner undoes a
    revocation.
    """
    for one in admitted_by_name(facts.now, facts.settings.values()):
        name = str(one.certificate).partition(".")[0].removeprefix("client-")
        was_revoked = owner_name(one.name) in map(owner_name, facts.revoked_names)
        evidence = f"every certificate named {one.certificate} has the role {one.role}, even a revoked one"
        if was_revoked:
            evidence += f"; the audit log shows that {one.name} was revoked before"
        renew = in_folder(Command("cert client", name, renew=True, role=one.role), facts.certificate_folder)
        fix = Advice(renew, f"give {name} the new certificate and key", _to_copy_tokens(facts, ()))
        if facts.own_clients and one not in facts.own_clients:
            # The admin's tokens file does not have this line, so it is enough to copy that file.
            fix = _to_copy_tokens(facts, _reported_settings(facts))
        yield Diagnosis(Severity.WARN if was_revoked else Severity.INFO, evidence, fix)


def admitted_by_name(observed: Observation, settings: Iterable[NodeSettings | None]) -> list[Client]:
    """Return the lines that admit all certificates which `raftctl cert` ever made for one owner."""
    secure = [status.tls for status in observed.statuses if status.tls is not None]
    domains = {tls.domain for tls in secure if tls.own_authorities}
    clients = dict.fromkeys(client for one in settings if one is not None for client in one.clients)
    return [one for one in clients if _is_name_of_owner(one.certificate or "", domains)]


def _is_name_of_owner(name: str, domains: Container[str]) -> bool:
    """Return whether a certificate's name has the form `client-OWNER.DOMAIN`."""
    return name.startswith("client-") and name.partition(".")[2] in domains


def _admin(facts: DoctorInput) -> Iterator[Diagnosis]:
    with_tokens = {node: one.clients for node, one in _reported_settings(facts).items() if one.clients}
    without = [node for node, clients in with_tokens.items() if all(client.role != "admin" for client in clients)]
    if without:
        evidence = f"{node_list(without, 'has', 'have')} no client with the role admin, so members cannot be changed and nodes cannot be rebuilt"
        create = in_folder(Command("token create", "admin", NAME), facts.certificate_folder)
        fix = Advice(_to_copy_tokens(facts, without), "if that file has no admin, first run", create)
        yield Diagnosis(Severity.WARN, evidence, fix)


def _settings(facts: DoctorInput) -> Iterator[Diagnosis]:
    reporting = _reported_settings(facts)
    if silent := [node for node in facts.settings if node not in reporting]:
        evidence = f"the tokens and settings of {node_list(silent)} are unknown, so they were not compared"
        yield Diagnosis(Severity.INFO, evidence, "upgrade the nodes to version 0.3.0 or later")
    shared = {name for one in reporting.values() for name in one.settings if name.startswith(_SHARED)}
    for name in sorted(shared):
        values: dict[str, list[int]] = {}
        for node, one in reporting.items():
            if name in one.settings:
                values.setdefault(json.dumps(one.settings[name]), []).append(node)
        if len(values) > 1:
            each = "; ".join(f"{value} on {node_list(nodes)}" for value, nodes in values.items())
            severity = Severity.WARN if name in _OF_ACCESS else Severity.INFO
            yield Diagnosis(severity, f"{name} differs: {each}", _to_align(facts, name))


def _to_align(facts: DoctorInput, setting: str) -> Advice:
    if facts.now.is_in_pods:
        return Advice(f"a pod takes its settings when it starts, so finish the rollout ({pods.SETTINGS})")
    write = "unless the difference is intended, write the same value into every node.toml"
    if setting.startswith(("tls.", "security.")):
        return Advice(write, "then send SIGHUP to each process")
    return Advice(write, "then", Command("rolling-restart"))


def _reported_settings(facts: DoctorInput) -> dict[int, NodeSettings]:
    """Return the settings of the nodes whose version reports them."""
    return {node: one for node, one in facts.settings.items() if one is not None}


def _to_copy_tokens(facts: DoctorInput, nodes: Iterable[int]) -> Advice:
    by_hand = f"copy {quoted(str(facts.certificate_folder / TOKENS_FILE))} to every node"
    return to_deliver(facts, by_hand, "security.tokens", nodes)


def are_services(facts: DoctorInput) -> bool:
    """Return whether the shipped unit runs the nodes. Before 0.5.0, only the path of a node's tokens shows that."""
    deployments = {status.deployment for status in facts.now.statuses}
    paths = [one.settings.get("security.tokens") for one in _reported_settings(facts).values()]
    return SHIPPED in deployments or (None in deployments and "/etc/raft/tokens" in paths)


def to_deliver(facts: DoctorInput, by_hand: str, setting: str, nodes: Iterable[int] = ()) -> Advice:
    """Return how a changed file reaches the nodes.

    Args:
        by_hand: The advice for nodes that are neither services nor pods. The path that each of `nodes` reads is added.
        setting: The setting that names the file.
    """
    paths = {node: str(path) for node, one in _reported_settings(facts).items() if (path := one.settings.get(setting))}
    if are_services(facts):
        return Advice(in_folder(Command("cluster apply"), facts.certificate_folder))
    if facts.now.is_in_pods or any(path.startswith("/etc/raft/secret/") for path in paths.values()):
        return Advice(f"write the files in {facts.certificate_folder} to the Kubernetes secret ({pods.CREDENTIALS})")
    return Advice(by_hand, *(f"node {node} reads {quoted(paths[node])}" for node in nodes if node in paths))


RULES: Final[Mapping[str, Rule]] = {"tokens": _tokens, "admin": _admin, "settings": _settings}
