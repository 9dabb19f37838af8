"""Rules of `raftctl doctor` about tokens and settings, which each node reads from its own files.

A difference in the tokens, `tls.refuse`, `tls.domain` or `tls.accept_expired` is a warning. Any other
difference is only `info`. Host names are not compared, because one machine may have several.

The *admin's tokens file* is the one in the certificate directory on this machine, and `facts.own_clients` are its clients.
A node is *up to date* if it uses the tokens of that file, and *outdated* if it is known to use others. A client that a
node accepts, but that file lacks, counts as *revoked*.
"""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final

from raft_engine.common.installer.settings import PER_NODE, RELOADED
from raftctl.advice import NAME, Advice, Command
from raftctl.checks.deployment_advice import SIGHUP, to_change_settings, to_deliver
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.cluster import pods
from raftctl.cluster.models import Client, NodeSettings
from raftctl.cluster.observation import Observation
from raftctl.credentials.renewal import in_folder
from raftctl.credentials.tokens import TOKENS_FILE, as_typed, owner_name
from raftctl.text import listed, node_list, quoted

_OF_ACCESS: Final = ("tls.refuse", "tls.accept_expired", "tls.domain")
"""Settings that decide which peers and clients are admitted."""
_SHARED: Final = (*_OF_ACCESS, "raft.", "storage.", "kv.", "security.trusted_proxies")
"""Settings that should be equal on all nodes, except for `PER_NODE`. The others are specific to a node, or have a
rule of their own.
"""


def _tokens(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report nodes whose clients differ from those of other nodes, or from those in the admin's tokens file.

    For example, let node 1 be up to date and node 2 outdated. If the file has gained a client, node 2 is reported
    for lacking that client. If the file has lost a client, node 2 is reported for still accepting it. In both cases,
    node 1 is not reported.
    """
    yield from _open_to_everyone(facts)
    if outdated := _outdated_nodes(facts):
        yield from _differences_from_admins_file(facts, outdated)
    else:
        yield from _differences_between_nodes(facts)
    yield from _admitted_by_owner_name(facts)


def _open_to_everyone(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the nodes without tokens, in a cluster whose other nodes have some."""
    if not _accepted_clients(facts):
        return
    for node, reported in facts.settings.items():
        if not reported.clients:
            evidence = "accepts every client without a token, but other nodes require one"
            fix = to_change_settings(facts.now, "set security.tokens in its node.toml", SIGHUP, facts.certificate_folder)
            if not facts.now.are_services:  # they get the tokens file with the setting
                fix = Advice(_to_copy_tokens(facts, [node]), fix)
            yield Diagnosis(Severity.WARN, evidence, fix, node=node)


def _differences_from_admins_file(facts: DoctorInput, outdated: Sequence[int]) -> Iterator[Diagnosis]:
    """Report what is wrong in a cluster with outdated nodes."""
    up_to_date = _up_to_date_nodes(facts)
    other_nodes = [node for node in _nodes_with_tokens(facts) if node not in up_to_date]
    about_missing_clients = _missing_clients(facts, other_nodes, nodes_to_update=outdated)
    yield from about_missing_clients

    # Those findings already advise updating the outdated nodes. Only a half-done revocation is worth one more.
    revoked = _revoked_clients(facts)
    is_revocation_half_done = bool(revoked and up_to_date)
    if not about_missing_clients or is_revocation_half_done:
        yield _outdated_tokens(facts, outdated, revoked)


def _differences_between_nodes(facts: DoctorInput) -> list[Diagnosis]:
    """Report the nodes that lack clients. No node is known to be outdated, so the advice names all of them."""
    return _missing_clients(facts, _nodes_with_tokens(facts), nodes_to_update=list(facts.settings))


def _missing_clients(facts: DoctorInput, nodes: Iterable[int], nodes_to_update: Sequence[int]) -> list[Diagnosis]:
    """Return a finding for each group of `nodes` that lacks the same clients."""
    findings = []
    for missing, group in _nodes_by_missing_clients(facts, nodes).items():
        evidence = f"{node_list(group, 'does', 'do')} not accept {listed(missing)}, but other nodes do"
        findings.append(Diagnosis(Severity.WARN, evidence, _to_copy_tokens(facts, nodes_to_update)))
    return findings


def _nodes_by_missing_clients(facts: DoctorInput, nodes: Iterable[int]) -> dict[tuple[str, ...], list[int]]:
    """Group `nodes` by the clients that only other nodes accept. Each client is given as `NAME (ROLE)`."""
    settings = facts.settings
    all_clients = _accepted_clients(facts)
    groups: dict[tuple[str, ...], list[int]] = {}
    for node in nodes:
        accepted_only_elsewhere = all_clients - set(settings[node].clients)
        missing = tuple(sorted(f"{client.line.name} ({client.line.rights})" for client in accepted_only_elsewhere))
        if missing:
            groups.setdefault(missing, []).append(node)
    return groups


def _outdated_tokens(facts: DoctorInput, nodes: Sequence[int], revoked: Sequence[str]) -> Diagnosis:
    """Return the finding about nodes that lack the admin's tokens file.

    The finding is a warning if the file seems to be this cluster's: some node already uses it, or it has an admin and
    so could serve to run the cluster. Any other file may be unrelated to these nodes, so the finding is only `info`.
    """
    has_admin = any(client.role == "admin" for client in facts.own_clients)
    is_file_of_this_cluster = bool(_up_to_date_nodes(facts)) or has_admin
    evidence = f"the tokens on {node_list(nodes)} differ from those in {facts.certificate_folder / TOKENS_FILE}"
    fix = _to_copy_tokens(facts, nodes)
    if not is_file_of_this_cluster:
        return Diagnosis(Severity.INFO, evidence, fix)
    if revoked:
        evidence += f", and still include {listed(revoked)}"
    return Diagnosis(Severity.WARN, evidence, fix)


def _admitted_by_owner_name(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report tokens files that admit certificates by their owner's name.

    Versions before 0.4.0 wrote such lines. With such a line, a new certificate of the owner undoes a
    revocation.
    """
    for client in admitted_by_name(facts.now, facts.settings.values()):
        was_revoked = owner_name(client.line.name) in map(owner_name, facts.revoked_names)
        evidence = f"every certificate named {client.certificate} has the role {client.line.rights}, even a revoked one"
        if was_revoked:
            evidence += f"; the audit log shows that {client.line.name} was revoked before"
        yield Diagnosis(Severity.WARN if was_revoked else Severity.INFO, evidence, _to_replace_line(facts, client))


def _to_replace_line(facts: DoctorInput, client: Client) -> Advice:
    """Return how to get rid of a line that admits certificates by their owner's name."""
    if facts.own_clients and client not in facts.own_clients:
        # The admin's tokens file does not have this line, so it is enough to copy that file.
        return _to_copy_tokens(facts, facts.settings)
    owner = str(client.certificate).partition(".")[0].removeprefix("client-")  # the name is `client-OWNER.DOMAIN`
    issue = Command("cert client", owner, renew=True, role=client.line.role, prefix=as_typed(client.line.prefixes) or None)
    renew = in_folder(issue, facts.certificate_folder)
    return Advice(renew, f"give {owner} the new certificate and key", _to_copy_tokens(facts))


def admitted_by_name(observed: Observation, settings: Iterable[NodeSettings]) -> list[Client]:
    """Return the lines that admit all certificates which `raftctl cert` ever made for one owner."""
    tls_of_nodes = [status.tls for status in observed.statuses if status.tls is not None]
    # Only under a CA of raftctl is a name of the form `client-OWNER.DOMAIN` shared by all certificates of an owner.
    domains_of_raftctl_cas = {tls.domain for tls in tls_of_nodes if tls.own_authorities}
    clients = dict.fromkeys(client for node_settings in settings for client in node_settings.clients)
    return [client for client in clients if _is_name_of_owner(client.certificate or "", domains_of_raftctl_cas)]


def _is_name_of_owner(name: str, domains: Container[str]) -> bool:
    """Return whether a certificate's name has the form `client-OWNER.DOMAIN`."""
    return name.startswith("client-") and name.partition(".")[2] in domains


def _admin(facts: DoctorInput) -> Iterator[Diagnosis]:
    roles_by_node = {node: {client.role for client in one.clients} for node, one in facts.settings.items()}
    without_admin = [node for node, roles in roles_by_node.items() if roles and "admin" not in roles]
    if without_admin:
        nodes_have = node_list(without_admin, "has", "have")
        evidence = f"{nodes_have} no client with the role admin, so members cannot be changed and nodes cannot be rebuilt"
        create = in_folder(Command("token create", "admin", NAME), facts.certificate_folder)
        fix = Advice(_to_copy_tokens(facts, without_admin), "if your tokens file has no admin, first run", create)
        yield Diagnosis(Severity.WARN, evidence, fix)


def _settings(facts: DoctorInput) -> Iterator[Diagnosis]:
    reporting = facts.settings
    shared = {name for one in reporting.values() for name in one.settings if name.startswith(_SHARED)}
    for name in sorted(shared - PER_NODE):
        nodes_by_value = _nodes_by_value(reporting, name)
        if len(nodes_by_value) > 1 and (name in _OF_ACCESS or not _follows_versions(facts, nodes_by_value)):
            each = "; ".join(f"{value} on {node_list(nodes)}" for value, nodes in nodes_by_value.items())
            severity = Severity.WARN if name in _OF_ACCESS else Severity.INFO
            yield Diagnosis(severity, f"{name} differs: {each}", _to_align(facts, name))


def _follows_versions(facts: DoctorInput, nodes_by_value: Mapping[str, list[int]]) -> bool:
    """Return whether the nodes of each version agree, as they do when an upgrade changes a default."""
    versions = {status.node_id: status.version for status in facts.now.statuses}
    pairs = {(versions.get(node), value) for value, nodes in nodes_by_value.items() for node in nodes}
    return len(pairs) == len({version for version, _value in pairs})


def _nodes_by_value(reporting: Mapping[int, NodeSettings], setting: str) -> dict[str, list[int]]:
    """Group the nodes that have a setting by its value, which is given as JSON."""
    nodes_by_value: dict[str, list[int]] = {}
    for node, reported in reporting.items():
        if setting in reported.settings:
            nodes_by_value.setdefault(json.dumps(reported.settings[setting]), []).append(node)
    return nodes_by_value


def _to_align(facts: DoctorInput, setting: str) -> Advice:
    if facts.now.is_in_pods:
        return Advice(f"a pod takes its settings when it starts, so finish the rollout ({pods.SETTINGS})")
    write = "unless the difference is intended, write the same value into every node.toml"
    by_hand = SIGHUP if setting.startswith(RELOADED) else Advice("then", Command("rolling-restart"))
    return to_change_settings(facts.now, write, by_hand, facts.certificate_folder)


def _accepted_clients(facts: DoctorInput) -> set[Client]:
    """Return the clients that at least one node accepts."""
    return {client for reported in facts.settings.values() for client in reported.clients}


def _revoked_clients(facts: DoctorInput) -> list[str]:
    """Return the names of the clients that some node accepts, but the admin's tokens file lacks."""
    return sorted({client.line.name for client in _accepted_clients(facts) if client not in facts.own_clients})


def _nodes_with_tokens(facts: DoctorInput) -> list[int]:
    return [node for node, reported in facts.settings.items() if reported.clients]


def _outdated_nodes(facts: DoctorInput) -> list[int]:
    return [node for node, is_up_to_date in facts.uses_admins_tokens.items() if not is_up_to_date]


def _up_to_date_nodes(facts: DoctorInput) -> list[int]:
    return [node for node, is_up_to_date in facts.uses_admins_tokens.items() if is_up_to_date]


def _to_copy_tokens(facts: DoctorInput, nodes: Iterable[int] = ()) -> Advice:
    """Return how the admin's tokens file reaches every node. Advice to copy it by hand names its path on `nodes`."""
    by_hand = f"copy {quoted(str(facts.certificate_folder / TOKENS_FILE))} to every node"
    return to_deliver(facts, by_hand, "security.tokens", nodes)


RULES: Final[Mapping[str, Rule]] = {"tokens": _tokens, "admin": _admin, "settings": _settings}
