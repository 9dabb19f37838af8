"""The event in which two operators apply copies of the directory that have diverged."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY
from tests.rehearsal.events import offsite
from tests.rehearsal.manual import inline
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require
from tests.rehearsal.shell import Shell


class Token(NamedTuple):
    name: str
    id: str
    secret: str


def diverged_copies(cluster: Cluster) -> str:
    """Each operator adds one token and revokes another. The second has no context, and lacks the timer's token."""
    first, second = cluster.operator, cluster.operator.colleague()
    offsite.arrange(cluster)
    ann, bob = _create(first, "ann"), _create(first, "bob")
    first.type(f"{APPLY} --backups-on none")
    second.type(f"cp -a ~op/certs ~op/{NAME}-[0-9]* .")

    billing, reports = _create(first, "billing"), _create(second, "reports")
    first.type("raftctl token revoke ann --yes")
    second.type("raftctl token revoke bob --yes")
    first.type(f"{APPLY} --backups-on 1")
    _expect(cluster, valid=[bob, billing], refused=[ann, reports])

    advice = partial(inline, "cluster-apply.md", "When copies of the directory differ")
    for operator, revoked, added in ((second, ann, billing), (first, bob, reports)):
        operator.type(APPLY, code=5)
        _expect(cluster, valid=[added], refused=[revoked])
        operator.type(f"{advice('raftctl token revoke').replace('ID', revoked.id)} --yes")
        undecided = operator.data(APPLY, code=10)["undecided"]
        require(undecided.keys() == {added.id}, f"apply asks about {undecided}, instead of {added.name}")
        _expect(cluster, valid=[billing, reports], refused=[ann, bob])
        operator.type(f"{APPLY} {advice('--keep').replace('ID', added.id)}")
    for operator in (second, first):
        require(not operator.data(APPLY)["changed"], "the reconciled copies still change the machines")
    _expect(cluster, valid=[billing, reports], refused=[ann, bob])
    offsite.copy_now(cluster)
    return "both revocations hold"


def _create(operator: Shell, name: str) -> Token:
    created = operator.data(f"raftctl token create read {name}")
    return Token(name, created["id"], (operator.home / f"{name}.token").read_text().strip())


def _expect(cluster: Cluster, *, valid: list[Token], refused: list[Token]) -> None:
    for token in (*valid, *refused):
        for node in cluster.hosts:
            status = cluster.get(node, "/v1/status", Authorization=f"Bearer {token.secret}").status_code
            require(status == (200 if token in valid else 401), f"node {node} answers {token.name} with {status}")
