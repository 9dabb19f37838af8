"""Reads the id of a node as a person types it."""

from __future__ import annotations

import re

from raft_engine.common.texts.quantities import whole_number
from raftctl.advice import see
from raftctl.errors import CtlError, usage


def is_host(typed: str) -> bool:
    """Return whether a node is named by an address or a name, and not by something like a number."""
    # A host has a letter, or a colon as in an IPv6 address, or the form of an IPv4 address.
    return re.search(r"[^\W\d_]|:|(\d+\.){3}\d", typed) is not None


def id_in(typed: str) -> int | None:
    """Return the id in a part of a value, such as `3=local`, or None. The caller's error describes the whole value."""
    try:
        return node_number(typed)
    except CtlError:
        return None


def node_number(typed: str) -> int:
    """Return the id of a node.

    Raises:
        CtlError: `usage` if the text is not a positive whole number.
    """
    try:
        return parse_number(typed, least=1, most=None)
    except ValueError as error:
        raise usage(f"a node is named by its id or its host: {error}", see("member list")) from None


def parse_number(text: str | int, *, least: float | None, most: float | None) -> int:
    """Return a typed whole number. Raise `ValueError` if the text is no number, or is out of range."""
    number = whole_number(str(text))
    is_too_small = least is not None and number < least
    is_too_large = most is not None and number > most
    if not is_too_small and not is_too_large:
        return number
    bounds = []
    if least is not None:
        bounds.append(f"at least {least}")
    if most is not None:
        bounds.append(f"at most {most}")
    raise ValueError(f"{text} is out of range: {' and '.join(bounds)}")
