"""Rules of `raftctl doctor` about TLS: certificates that expire, and a cluster that is moving from
plaintext to TLS or to another CA. Each finding names the next step.

A certificate is *due* once the time for its renewal has come, and a CA that is not due is *lasting*. A node's
`own_authorities` are the CAs of `raftctl cert` among those that it trusts.

Such a CA is replaced in three steps. Each begins only when the one before is complete on all nodes:

1. Every node trusts the successor.
2. Every node gets a certificate from the successor.
3. The earlier CAs are dropped.

`_ca_rotation` reports the next step as a remark. Once the old CA is due, `_late_for_successor` warns of steps 1 and 2.

Source: docs/security.md.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from shlex import quote
from typing import Any, Final

from raft_engine.common.certificates import renewal_due, seconds
from raftctl.advice import Advice, Command, Hint
from raftctl.checks.deployment_advice import SIGHUP, to_change_settings, to_deliver, to_replace_files
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.cluster.models import Certificate, NodeStatus, Tls
from raftctl.cluster.observation import Observation
from raftctl.credentials.renewal import how_to_renew, in_folder, renewing
from raftctl.text import expiry, listed, node_list

_ELSEWHERE: Final = "raftctl did not issue the certificate, so renew it with the tool that did"


def _certificates_of_this_machine(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the certificates that raftctl itself uses."""
    for what, path, ends_at in facts.ending_certificates:
        yield expiring(f"{what} of this machine", ends_at, how_to_renew(path))


def _certificates(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the certificates of the nodes. The certificate of an unreachable node is known from its
    peers.
    """
    yield from _expiring_intermediates(facts)
    yield from _expiring_authorities(facts)
    # A certificate that ends with its CA cannot be prolonged alone. The CA's finding has the steps in their order.
    ends_of_authorities = {(one.subject, one.not_after) for one in _raftctl_cas_of_nodes(facts) if _is_due(one)}
    for node, certificate in sorted(known_certificates(facts).items()):
        if _is_due(certificate) and (certificate.issuer, certificate.not_after) not in ends_of_authorities:
            yield _expiring_certificate("its certificate", certificate, renewing_of_node(facts, node, certificate), node)
    yield from _undelivered_certificates(facts)


def _undelivered_certificates(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the nodes for which the certificate directory has a newer certificate than the one in use.

    A node whose certificate is due for renewal is left out, because it has a finding already.
    """
    for status, tls in _with_tls(facts):
        node = status.node_id
        if node not in facts.latest_certificates:
            continue
        latest_not_before, key_file = facts.latest_certificates[node]
        has_newer_certificate = latest_not_before > tls.certificate.not_before
        if has_newer_certificate and not _is_due(tls.certificate):
            files = key_file.with_suffix(".crt"), key_file
            fix = to_deliver(facts, f"copy {listed(files)} to its machine", "tls.cert", [node])
            yield Diagnosis(Severity.WARN, "does not use its latest certificate", fix, node=node)


def _expiring_intermediates(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the expiring intermediate certificates that the certificates of nodes depend on."""
    secure = _with_tls(facts)
    intermediates = dict.fromkeys(certificate for _status, tls in secure for certificate in tls.intermediates)
    for intermediate in filter(_is_due, intermediates):
        nodes = node_list([status.node_id for status, tls in secure if intermediate in tls.intermediates])
        fix = Advice(_ELSEWHERE, to_replace_files(facts, "then replace it in the file that tls.cert names"))
        yield _expiring_certificate(f"the intermediate certificate {intermediate.subject} of {nodes}", intermediate, fix)


def _expiring_authorities(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the expiring CAs that have issued the certificates of nodes."""
    secure = _with_tls(facts)
    made_by_raftctl = _raftctl_cas_of_nodes(facts)
    for authority in dict.fromkeys(tls.authority for _status, tls in secure):
        if authority is None or not _is_due(authority):
            continue
        if authority not in made_by_raftctl:
            reissue = "if the CA has a new name or key, issue new certificates for the nodes"
            fix = Advice(
                _ELSEWHERE,
                to_replace_files(facts, "then add the new CA certificate to the tls.ca file of every node"),
                reissue,
            )
            yield _expiring_certificate(f"the CA {authority.subject}", authority, fix)
        elif not _has_lasting(made_by_raftctl):  # no node trusts a successor yet
            deliver = to_deliver(facts, "then copy ca.crt to every machine", "tls.ca")
            renew = Advice(_renewal_command(facts, "ca"), deliver)
            yield _expiring_certificate(f"the CA {authority.subject}", authority, renew)
        else:
            yield from _late_for_successor(facts, authority)


def _late_for_successor(facts: DoctorInput, authority: Certificate) -> Iterator[Diagnosis]:
    """Report the nodes that still depend on an expiring CA of `raftctl cert`, although that CA has a successor.

    Either they do not trust the successor yet, or their certificate is still from the old CA.
    """
    secure = _with_tls(facts)
    lacking = [status.node_id for status, tls in secure if not _has_lasting(tls.own_authorities)]
    for node in lacking:
        yield _expiring_certificate("the newest CA that it trusts", authority, _to_deliver_authorities(facts, node), node)
    if lacking:
        return  # every node must trust the successor before any node gets a certificate from it
    for node in [status.node_id for status, tls in secure if tls.authority == authority]:
        yield _expiring_certificate(
            f"the CA of its certificate, {authority.subject},", authority, _renew_and_deliver(facts, node), node
        )


def lasting_authorities(observed: Observation) -> set[str]:
    """Return the subjects of the CAs that issued certificates of nodes and are not due for renewal."""
    in_use = [status.tls.authority for status in observed.statuses if status.tls is not None]
    return {one.subject for one in in_use if one is not None and not _is_due(one)}


def _expiring_certificate(what: str, certificate: Certificate, fix: Hint, node: int | None = None) -> Diagnosis:
    return expiring(what, seconds(certificate.not_after), fix, node)


def expiring(what: str, ends_at: float, fix: Hint, node: int | None = None) -> Diagnosis:
    """Return the diagnosis of a certificate that expires soon, or has expired."""
    return Diagnosis(Severity.BAD if ends_at < time.time() else Severity.WARN, f"{what} {expiry(ends_at)}", fix, node=node)


def _is_due(certificate: Certificate) -> bool:
    return renewal_due(seconds(certificate.not_before), seconds(certificate.not_after)) < time.time()


def _has_lasting(authorities: list[Certificate]) -> bool:
    """Return whether one of these CAs is not due for renewal, and so can succeed an expiring CA."""
    return any(not _is_due(one) for one in authorities)


def known_certificates(facts: DoctorInput) -> dict[int, Certificate]:
    """Return the certificate that each node uses. For an unreachable node, return the last one that it
    presented.
    """
    of_peers: dict[int, Certificate] = {}
    for _status, tls in _with_tls(facts):
        for node, certificate in tls.peers.items():
            if node not in facts.now.membership.nodes:
                continue
            if node not in of_peers or of_peers[node].not_after < certificate.not_after:
                of_peers[node] = certificate
    return of_peers | {status.node_id: tls.certificate for status, tls in _with_tls(facts)}


def renewing_of_node(facts: DoctorInput, node: int, certificate: Certificate) -> Hint:
    """Return how to renew the certificate of a node."""
    authorities = [one for _status, tls in _with_tls(facts) for one in tls.authorities]
    made_by_raftctl = {authority.subject for authority in _raftctl_cas_of_nodes(facts)}
    if authorities and certificate.issuer not in made_by_raftctl:
        return Advice(_ELSEWHERE, to_replace_files(facts, "then replace the files that tls.cert and tls.key name"))
    return _renew_and_deliver(facts, node)


def _renewal_command(facts: DoctorInput, stem: str) -> Advice:
    """Return the command that renews a certificate. It needs the CA's key, so it cannot run in a pod."""
    return Advice("on your computer" if facts.now.is_in_pods else "", renewing(stem, facts.certificate_folder))


def _renew_and_deliver(facts: DoctorInput, node: int) -> Advice:
    command = _renewal_command(facts, f"node-{node}")
    by_hand = f"then copy node-{node}.crt and node-{node}.key to the node's machine (no restart is needed)"
    return Advice(command, to_deliver(facts, by_hand, "tls.cert", [node]))


def _transition(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the next step from plaintext to TLS.

    First every node gets TLS in the mode `allow`. Then all links switch to TLS, and every node gets the mode `require`.
    """
    secure = _with_tls(facts)
    if not secure:
        return
    without_tls = [status.node_id for status in facts.now.statuses if status.tls is None]
    if without_tls:
        yield from (_without_tls(facts, node) for node in without_tls)
        return
    allowing_plaintext = [status.node_id for status, tls in secure if tls.mode == "allow"]
    if not allowing_plaintext:
        return
    plain_links = [(status.node_id, peer) for status, tls in secure for peer, is_tls in tls.links.items() if not is_tls]
    if plain_links:
        yield from (_plain_link(facts.now, node, peer) for node, peer in plain_links)
    else:
        yield _still_allowing(facts, allowing_plaintext)


def _without_tls(facts: DoctorInput, node: int) -> Diagnosis:
    edit = 'write [tls] with mode = "allow" into its node.toml'
    fix = to_change_settings(facts.now, edit, "then send SIGHUP to its process", facts.certificate_folder)
    return Diagnosis(Severity.WARN, "does not use TLS, but other nodes do", fix, node=node)


def _plain_link(observed: Observation, node: int, other: int) -> Diagnosis:
    address = observed.membership.nodes[other].raft if other in observed.membership.nodes else "RAFT"
    evidence = f"its link to node {other} is in plaintext, although both have certificates"
    wait = "wait a moment; this usually clears by itself"
    fix = Advice(wait, "if it persists, check the certificate", Command("cert show", address))
    return Diagnosis(Severity.WARN, evidence, fix, node=node)


def _still_allowing(facts: DoctorInput, nodes: list[int]) -> Diagnosis:
    evidence = f"every link between nodes uses TLS, but {node_list(nodes, 'still accepts', 'still accept')} plaintext"
    edit = 'write mode = "require" into [tls] of each node.toml'
    fix = to_change_settings(facts.now, edit, SIGHUP, facts.certificate_folder)
    if any(url.startswith("http:") for url in facts.endpoints):
        refresh = Command("context refresh", cacert=facts.certificate_folder / "ca.crt")
        fix = Advice("this context uses plaintext too, so first run", refresh, fix)
    return Diagnosis(Severity.WARN, evidence, fix)


def _addresses(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the last step from plaintext to TLS: a node requires TLS, but the membership still has its `http` URL."""
    requiring_tls = {status.node_id: status for status, tls in _with_tls(facts) if tls.mode == "require"}
    for node, url in _reported_urls(facts.now).items():
        if node in requiring_tls and url.lower().startswith("http:"):
            status = requiring_tls[node]
            https_url = "https" + url[len("http") :]
            fix = Command("member set-address", f"{node}={status.advertised.raft},{https_url}")
            evidence = f"accepts only TLS, but the membership lists it at {url}"
            yield Diagnosis(Severity.WARN, evidence, fix, node=node)


def _ca_rotation(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the next step from one CA of `raftctl cert` to its successor."""
    by_subject = _cas_in_rotation(facts)
    if len(by_subject) < 2:
        return
    newest = max(by_subject.values(), key=lambda authority: authority.not_before)

    not_trusting = [status.node_id for status, tls in _with_tls(facts) if newest not in tls.own_authorities]
    for node in not_trusting:
        fix = _to_deliver_authorities(facts, node)
        yield Diagnosis(Severity.INFO, f"does not trust the newest CA, {newest.subject}", fix, node=node)
    if not_trusting:
        return

    certificates = sorted(known_certificates(facts).items())
    not_renewed = [node for node, certificate in certificates if certificate.issuer != newest.subject]
    for node in not_renewed:
        yield Diagnosis(Severity.INFO, "its certificate is from an earlier CA", _renew_and_deliver(facts, node), node=node)
    if not_renewed:
        return

    yield _unused_authorities(facts, sorted(by_subject.keys() - {newest.subject}))


def _unused_authorities(facts: DoctorInput, subjects: list[str]) -> Diagnosis:
    """Return the finding about earlier CAs that the nodes trust, but no longer need."""
    drop = in_folder(Command("cert ca", drop_earlier=True), facts.certificate_folder)
    deliver = to_deliver(facts, f"copy {_quoted_ca_file(facts)} to every machine", "tls.ca")
    fix = Advice("renew the clients' certificates, too", "then", drop, deliver)
    evidence = f"no node has a certificate from {listed(subjects)} any more, but the nodes still trust that CA"
    return Diagnosis(Severity.INFO, evidence, fix)


def _to_deliver_authorities(facts: DoctorInput, node: int) -> Advice:
    return to_deliver(facts, f"copy {_quoted_ca_file(facts)} to its machine", "tls.ca", [node])


def _quoted_ca_file(facts: DoctorInput) -> str:
    return quote(str(facts.certificate_folder / "ca.crt"))


def _cas_in_rotation(facts: DoctorInput) -> dict[str, Certificate]:
    """Return, by subject, the CAs of `raftctl cert` that the nodes trust, and newer ones that only raftctl trusts."""
    of_nodes = {authority.subject: authority for authority in _raftctl_cas_of_nodes(facts)}
    if not of_nodes:
        return {}
    newest_of_nodes = max(authority.not_before for authority in of_nodes.values())
    newer = [authority for authority in _raftctl_cas_of_context(facts) if authority.not_before > newest_of_nodes]
    return of_nodes | {authority.subject: authority for authority in newer}


def _raftctl_cas_of_nodes(facts: DoctorInput) -> list[Certificate]:
    """Return the CAs of `raftctl cert` that any node trusts."""
    return [authority for _status, tls in _with_tls(facts) for authority in tls.own_authorities]


def _raftctl_cas_of_context(facts: DoctorInput) -> list[Certificate]:
    """Return the CAs of `raftctl cert` that raftctl trusts. Such a CA has the cluster's domain as its only name."""
    domains = {tls.domain for _status, tls in _with_tls(facts)}
    return [authority for authority in facts.authorities if len(authority.names) == 1 and authority.names[0] in domains]


def _reported_urls(observed: Observation) -> dict[int, str]:
    """Return the URLs of the members as the nodes report them, which may differ from the URLs that raftctl uses."""
    report = observed.report(observed.view.node_id) if observed.view is not None else None
    if report is None or not report.raw:
        return {}
    raw_status: Any = report.raw
    return {int(node): address["management"] for node, address in raw_status["membership"]["nodes"].items()}


def _with_tls(facts: DoctorInput) -> list[tuple[NodeStatus, Tls]]:
    return [(status, status.tls) for status in facts.now.statuses if status.tls is not None]


RULES: Final[Mapping[str, Rule]] = {
    "own-certificates": _certificates_of_this_machine,
    "certificates": _certificates,
    "tls-links": _transition,
    "tls-addresses": _addresses,
    "authorities": _ca_rotation,
}
