"""Compares the clients of two tokens files. A file that merely lacks a client has decided nothing about it.

Copies of a cluster's directory diverge: a line may be missing because a colleague has added it in another copy.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from raft_engine.common.token_lines import ID_DIGITS, TokenLine, owner_of, parse_line

REVOKED: Final = "# revoked: "
"""The prefix of the line of a revoked certificate, or of the id of a revoked token. Nodes skip it as a comment."""
NEW_BELOW: Final = "# Add new credentials below this line."
"""The comment in a tokens file that ends the lines from before version 0.5."""
ID: Final = re.compile(rf"[0-9a-f]{{{ID_DIGITS}}}")


def clients_in(text: str) -> list[TokenLine]:
    """Return the clients that a tokens file admits, each once. Invalid lines are skipped."""
    clients = []
    for line in text.splitlines():
        with suppress(ValueError):
            clients.append(parse_line(line))
    return [client for client in dict.fromkeys(clients) if client is not None]


def revoked_in(text: str) -> set[str]:
    """Return the ids of the credentials that a tokens file records as revoked."""
    records = "\n".join(re.findall(rf"^[ \t]*{REVOKED}(.*)", text, re.MULTILINE))
    return {*re.findall(rf"^{ID.pattern}\b", records, re.MULTILINE), *(one.id for one in clients_in(records))}


def unknown_to(sent: str, present: str) -> list[TokenLine]:
    """Return the clients of the file `present` about which the file `sent` says nothing.

    `sent` knows a credential if it has revoked it, or has its line: with any role, and also as a comment. It also
    knows a line for all certificates of an owner if it brings a line for one of them, because `cert client` writes
    that line in place of the other.
    """
    before = clients_in(present)
    revoked = revoked_in(sent)
    uncommented = re.sub(rf"^[ \t]*(?:{REVOKED}|#+)", "", sent, flags=re.MULTILINE)
    mentioned = clients_in(uncommented)
    known = {one.host or one.digest for one in mentioned}
    known |= {owner_of(one.host) for one in mentioned if one.host and one not in before}
    still_admitted = [one for one in before if one.id not in revoked]
    return [one for one in still_admitted if (one.host or one.digest) not in known]


def with_clients(text: str, clients: list[TokenLine]) -> str:
    """Return a tokens file with further clients."""
    return "\n".join([*text.splitlines(), *map(str, clients), ""]) if clients else text


def label_of(client: TokenLine) -> str:
    """Return how messages name a client. The label is no secret."""
    return f"{client.name} ({client.role}, id {client.id})"
