"""backup restore: creates a new cluster from a backup."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final

from raftctl.actions.backups.backup_file import require_file
from raftctl.actions.perform import approve
from raftctl.actions.recovery.new_cluster import RestorePlan, choose_context, plan_restore, upload_backup
from raftctl.advice import FILE, HOST, URL, Advice, Command
from raftctl.cluster.models import Address, NodeStatus
from raftctl.commands.backups.etcd_restore import restore_etcd
from raftctl.commands.member_addresses import ask_members, urls_of
from raftctl.commands.options import argument, option
from raftctl.config.settings import Engine
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.output.render import Part
from raftctl.runbook.builtin.recover_finish import FinishRecovery, GrowParams
from raftctl.runbook.etcd.restore_plan import BUMP
from raftctl.runbook.runner import start
from raftctl.session import Session
from raftctl.text import node_list, printable

_CATCH_UP_S: Final = 900.0


@timeout_means(_CATCH_UP_S, "How long to wait for the upload and for the nodes to catch up")
def restore(
    session: Session,
    file: Annotated[Path | None, argument("FILE", "The backup file.")] = None,
    member: Annotated[
        list[str] | None,
        option("--member URL", "URL of an empty node, or ID=RAFT,URL; repeatable. The backup is sent to the first node."),
    ] = None,
    from_survivor: Annotated[
        bool, option("--from-survivor", "On etcd: after a lost quorum, restore from a surviving member.")
    ] = False,
    driver: Annotated[str | None, option("--driver DRIVER", "On etcd: how to stop and start the members.")] = None,
    etcdutl: Annotated[Path | None, option("--etcdutl FILE", "On etcd: the path of etcdutl.")] = None,
    bump_revision: Annotated[
        int | None, option("--bump-revision N", "On etcd: number to add to the highest known revision.", min=1, max=1 << 60)
    ] = None,
) -> None:
    """Create a new cluster from a backup, on empty nodes.

    The first node receives the backup and becomes the leader. Then the other nodes join, and the data
    of all nodes is compared. After an interruption, run the command again: it resumes, and does not
    restore the backup a second time.
    """
    if session.settings.engine is Engine.ETCD:
        _require_one_source(file, from_survivor=from_survivor)
        restore_etcd(session, file, member or [], driver=driver, program=etcdutl, bump=bump_revision or BUMP)
        return
    if file is None or not member:
        raise _explain_missing(session, file)
    require_file(file)
    choose_context(session, urls_of(member))
    members = ask_members(session, member)
    plan = plan_restore(session, file, members)
    if not approve(session, plan):
        return
    session.aim_at([address.management for address in members.values()], plan.cluster_id)
    observed = upload_backup(session, plan)
    if plan.has_begun:
        session.output.warn(
            "nothing was restored this time: the cluster was already created from this backup, and keeps its later writes",
            Advice("to see the difference", Command("backup restore-keys", file, all=True, dry_run=True)),
        )
    if len(members) > 1:
        _add_other_members(session, plan, members)
    else:
        session.pin_context(observed)
        _show_new_cluster(session, plan, observed.membership.voters)


def _require_one_source(file: Path | None, *, from_survivor: bool) -> None:
    sources = [file is not None, from_survivor]
    if sources.count(True) != 1:
        hint = Advice(Command("backup restore", FILE), "after a lost quorum", Command("backup restore", from_survivor=True))
        raise usage("pass either a snapshot file or --from-survivor", hint)


def _explain_missing(session: Session, file: Path | None) -> CtlError:
    """Return the error for a command without a file or without members. Its hint names all nodes, if they are known."""
    into_running = Advice("for a running cluster", Command("backup restore-keys", help=True))
    if urls := _find_endpoints_without_data(session, cluster_id=""):
        onto_empty = Advice("to restore on all nodes", Command("backup restore", file or FILE, member=urls))
    else:
        onto_empty = Advice("for empty nodes, name each node", Command("backup restore", file or FILE, member=[URL] * 3))
    return usage("missing argument FILE" if file is None else "missing option --member", Advice(onto_empty, into_running))


def _find_endpoints_without_data(session: Session, cluster_id: str) -> list[str]:
    """Return the URLs of the empty nodes among the endpoints, and the endpoints that give no status.

    The list is empty if no empty node answers, or if a node belongs to another cluster than `cluster_id`. An empty node
    may then be a member of that cluster that has lost its disk.
    """
    try:
        endpoints = session.settings.endpoints_if_any
        answers = session.engine_at(endpoints).statuses_at(endpoints) if endpoints else {}
    except CtlError:
        return []  # the URLs serve only a hint
    statuses = {url: answer for url, answer in answers.items() if isinstance(answer, NodeStatus)}
    empty = {
        status.node_id: status.advertised.management or url for url, status in statuses.items() if not status.cluster_id
    }
    if not empty or any(status.cluster_id not in {"", cluster_id} for status in statuses.values()):
        return []
    return [*empty.values(), *(url for url in answers if url not in statuses)]


def _add_other_members(session: Session, plan: RestorePlan, members: dict[int, Address]) -> None:
    """Grow the new cluster from its first node, with the runbook that also finishes a recovery."""
    # The confirmed plan has already named these steps. `--override` was meant for the rules of that plan, and the
    # runbook would refuse the name of a rule that it does not have.
    session.override_flags(yes=True, override=())
    params = GrowParams(
        cluster_id=plan.cluster_id,
        first=plan.first,
        members=members,
        timeout_s=session.timeout_s,
        has_timeout=session.has_timeout,
    )
    start(session, FinishRecovery(params))


def _show_new_cluster(session: Session, plan: RestorePlan, voters: Sequence[int]) -> None:
    state = "was already created from the backup" if plan.has_begun else "was created from the backup"
    view: list[Part] = [f"cluster {printable(plan.cluster)} ({plan.cluster_id[:8]}) of {node_list(voters)} {state}"]
    if len(voters) == 1:
        others = _find_endpoints_without_data(session, plan.cluster_id) or [HOST, HOST]
        view.append(Advice("it tolerates no failure until it has more voters", Command("member add", *others, voter=True)))
    data = {
        "cluster": plan.cluster,
        "cluster_id": plan.cluster_id,
        "voters": voters,
        "restored_earlier": plan.has_begun,
        "changed": not plan.has_begun,
    }
    session.output.show("new-cluster", data, view, names=[plan.cluster_id])
