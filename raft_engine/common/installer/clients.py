"""Compares the clients of two tokens files.

Operators have their own copies of a cluster's directory, and a colleague may have added a client in another copy.
So a client that is merely missing from a file does not count as revoked. Only a `# revoked:` line revokes it.
The exception is a line that `raft-engine install` has delivered itself (`Request.owns_clients`).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from raft_engine.common.settings.token_lines import ID_DIGITS, TokenLine, owner_of, parse_line

REVOKED: Final = "# revoked: "
"""The prefix of the line of a revoked certificate, or of the id of a revoked token."""
NEW_BELOW: Final = "# Add new credentials below this line."
"""The comment in a tokens file that ends the lines from before version 0.5."""
ID: Final = re.compile(rf"[0-9a-f]{{{ID_DIGITS}}}")
DECOMMISSIONED: Final = re.compile(r"^[ \t]*#[ \t]*decommissioned: node ([0-9]{1,20})[ \t]*$\n?", re.MULTILINE)
"""Matches the note of a removed node whose certificate the members refuse."""


def clients_in(text: str) -> list[TokenLine]:
    """Return the clients that a tokens file admits, each once. Invalid lines are skipped."""
    clients = []
    for line in text.splitlines():
        with suppress(ValueError):
            clients.append(parse_line(line))
    return [client for client in dict.fromkeys(clients) if client is not None]


def revoked_in(text: str) -> set[str]:
    """Return the ids of the credentials that a tokens file records as revoked."""
    # A record is either the id of a token, or the whole line of a certificate.
    records = "\n".join(re.findall(rf"^[ \t]*{REVOKED}(.*)", text, re.MULTILINE))
    token_ids = re.findall(rf"^{ID.pattern}\b", records, re.MULTILINE)
    certificate_ids = [one.id for one in clients_in(records)]
    return {*token_ids, *certificate_ids}


def decommissioned_in(text: str) -> set[int]:
    """Return the nodes that a tokens file notes as decommissioned."""
    return {int(node) for node in DECOMMISSIONED.findall(text)}


def with_decommissioned(text: str, nodes: Iterable[int]) -> str:
    """Return a tokens file that notes exactly these nodes as decommissioned."""
    return "".join(f"# decommissioned: node {node}\n" for node in sorted(nodes)) + DECOMMISSIONED.sub("", text)


def unknown_to(sent: str, present: str) -> list[TokenLine]:
    """Return the clients of the file `present` about which the file `sent` says nothing.

    `sent` says something about a client in three cases:

    - It records the client as revoked.
    - It has a line for the same token or certificate, with any role, even if that line is commented out.
    - The client's line admits all certificates of an owner, and `sent` has a new line for one certificate of that
      owner. `cert client` writes such a line to replace the general one. For example,
      `cert:5f3a9c1e.client-alice…` replaces `cert:client-alice…`, which is what `owner_of` returns for it.
    """
    admitted = clients_in(present)
    revoked = revoked_in(sent)
    uncommented = re.sub(rf"^[ \t]*(?:{REVOKED}|#+)", "", sent, flags=re.MULTILINE)
    mentioned = clients_in(uncommented)
    mentioned_credentials = {_credential(one) for one in mentioned}
    new_certificate_lines = [one for one in mentioned if one.host and one not in admitted]
    replaced_general_hosts = {owner_of(one.host) for one in new_certificate_lines}

    def is_known(client: TokenLine) -> bool:
        is_revoked = client.id in revoked
        has_same_credential = _credential(client) in mentioned_credentials
        is_replaced_by_specific_line = _credential(client) in replaced_general_hosts
        return is_revoked or has_same_credential or is_replaced_by_specific_line

    return [one for one in admitted if not is_known(one)]


def _credential(client: TokenLine) -> str | bytes:
    """Return what a client is recognised by: the DNS name in its certificate, or the hash of its token."""
    return client.host or client.digest


def with_clients(text: str, clients: list[TokenLine]) -> str:
    """Return a tokens file with further clients."""
    return "\n".join([*text.splitlines(), *map(str, clients), ""]) if clients else text


def label_of(client: TokenLine) -> str:
    """Return how messages name a client. The label is no secret."""
    return f"{client.name} ({client.rights}, id {client.id})"
