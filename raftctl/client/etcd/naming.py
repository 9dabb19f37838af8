"""Finds the member of etcd that a person means by a number, a name or an id; and says how to
start a new one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from raftctl.advice import NAME, URL, Advice, Command
from raftctl.client.etcd.messages import Member
from raftctl.config.node_number import node_number
from raftctl.errors import CtlError, usage
from raftctl.text import command_line, printable


def node_named(typed: str, members: Mapping[int, Member]) -> int:
    """Return the number of a member.

    Args:
        typed: The member's number, its name, or its id as etcdctl prints it.
        members: The members by number.

    Raises:
        CtlError: `usage` if several members match; `not_found_here` if no member matches.
    """
    word = typed.strip()
    found = [number for number, member in sorted(members.items()) if _means(word, number, member)]
    if len(found) > 1:
        message = "; ".join(_described(number, members[number]) for number in found)
        raise usage(f"{word} can mean {len(found)} members: {message}", "name it by its id")
    if found:
        return found[0]
    if word.isdigit():
        return node_number(word)  # the rules of the command report that there is no such member
    names = {number: member.name or f"{member.id:x}" for number, member in sorted(members.items())}
    known = ", ".join(f"{name} ({number})" for number, name in names.items())
    raise CtlError(
        "not_found_here", f"no member of etcd is called {printable(word)!r}", hint=f"members: {printable(known) or 'none'}"
    )


def _means(word: str, number: int, member: Member) -> bool:
    is_hexadecimal_id = word.lower().removeprefix("0x") == f"{member.id:x}"
    return word in {str(number), member.name, str(member.id)} or is_hexadecimal_id


def _described(number: int, member: Member) -> str:
    name = f"called {printable(member.name)}" if member.name else "without a name"
    return f"node {number}, {name}, with the id {member.id:x}"


def initial_cluster_of(members: Iterable[Member], names: Mapping[int, str] | None = None) -> str:
    """Return the value of --initial-cluster. `names` has the names of members that have never started, by member id."""
    names = names or {}
    return ",".join(f"{names.get(one.id, one.name)}={url}" for one in members for url in one.peer_urls)


def for_unstarted(number: int, member: Member) -> Advice:
    """Return advice for a member that has never started, or not since a restore. etcd has no name for such a member."""
    replace = Command("replace-node", number, with_=f"{NAME}={next(iter(member.peer_urls), URL)}")
    if_voter = Advice(
        "if a restore is unfinished, resume that run on the machine where it began",
        "otherwise, to add the member again with an empty data directory",
        replace,
    )
    return Advice(
        "start it with the options that were printed",
        None if member.is_learner else if_voter,
        "if it is no longer wanted",
        Command("member remove", number),
    )


def options_to_join(name: str, initial_cluster: str) -> str:
    """Return the options with which a person starts a member that was added."""
    entries = [entry.partition("=") for entry in initial_cluster.split(",")]
    own = ",".join(url for member, _, url in entries if member == name)
    urls = ["--initial-advertise-peer-urls", own, "--initial-cluster", initial_cluster]
    return command_line(["--name", name, *urls, "--initial-cluster-state", "existing"])
