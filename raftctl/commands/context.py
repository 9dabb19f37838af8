"""context, config: the clusters in the configuration file, and which of them is current."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import msgspec

from raftctl.advice import NAME, URL, Advice, Command
from raftctl.commands.completers import complete_contexts
from raftctl.commands.options import ContextArgument, argument, option
from raftctl.config.editing import add_context, remove_context, use_context
from raftctl.config.environment import variable
from raftctl.config.etcd_user import masked, masked_in_toml
from raftctl.config.file import ContextEntry, NodeEntry, no_such_context, parse, read_config, text_of
from raftctl.config.kubeadm import MANIFEST, with_kubeadm
from raftctl.config.manifest import read_manifest
from raftctl.config.node_number import id_in
from raftctl.config.paths import config_path, path_of
from raftctl.config.reading import STANDARD_INPUT
from raftctl.config.settings import OutputFormat
from raftctl.errors import CtlError, usage, without_passwords
from raftctl.output.folding import Verbatim
from raftctl.output.tables import Column, Table
from raftctl.runbook.etcd.static_pod import directories_of
from raftctl.session import Session
from raftctl.text import printable


def list_contexts(session: Session) -> None:
    """List the contexts; * marks the current one."""
    config = read_config()
    current = session.settings.context_name
    urls = {name: [*map(without_passwords, entry.endpoints)] for name, entry in sorted(config.contexts.items())}
    items = [{"name": name, "current": name == current, "endpoints": urls[name]} for name in urls]
    rows = [["*" if name == current else "", name, ", ".join(urls[name])] for name in urls]
    table = Table([Column(""), Column("NAME"), Column("ENDPOINTS")], rows)
    if not items:
        session.output.note(Advice("no contexts yet; to add one", Command("context add", NAME, endpoint=URL)))
    session.output.show_items("contexts", items, [table] if items else [], names=[item["name"] for item in items])


def show(session: Session, name: Annotated[str | None, argument("[NAME]", autocompletion=complete_contexts)] = None) -> None:
    """Show one context; default: the current one."""
    config = read_config()
    chosen = name or session.settings.context_name
    if chosen is None:
        raise usage("there is no current context", Command("context use", NAME))
    if chosen not in config.contexts:
        raise no_such_context(chosen, config)
    data: dict[str, Any] = {"name": chosen, **msgspec.to_builtins(config.contexts[chosen], str_keys=True)}
    data["endpoints"] = [without_passwords(url) for url in data["endpoints"]]
    if _holds_password(config.contexts[chosen]):
        data["user"] = masked(data["user"])
    session.output.show(
        "context", data, [f"{key}: {_flat(value)}" for key, value in data.items() if value not in (None, {})], names=[chosen]
    )


def _holds_password(entry: ContextEntry) -> bool:
    return ":" in (entry.user or "") and entry.password_file is None


def _flat(value: object) -> str:
    if isinstance(value, list | tuple):
        return ", ".join(printable(str(item)) for item in value)
    return printable(str(value))


def use(session: Session, name: ContextArgument) -> None:
    """Make a context the current one."""
    changed = read_config().current_context != name
    use_context(name, dry_run=session.flags.dry_run)
    if session.flags.dry_run:
        session.output.show(
            "plan", {"use": name, "changed": changed}, [f"would make {name} the current context"], names=[name]
        )
        return
    for winner in ("ENDPOINT", "CONTEXT"):
        if variable(winner) not in {None, name}:
            session.output.warn(f"RAFTCTL_{winner} is set and takes precedence in this shell; run: unset RAFTCTL_{winner}")
    session.output.show(
        "context", {"name": name, "current": True, "changed": changed}, [f"current context: {name}"], names=[name]
    )


def add(
    session: Session,
    name: Annotated[str, argument("NAME")],
    driver: Annotated[
        list[str] | None,
        option("--driver [NODE=]DRIVER", "Driver of one node or of all: http, ssh, local or manual; repeatable."),
    ] = None,
    from_kubeadm: Annotated[
        bool, option("--from-kubeadm", "Take endpoints, certificates and data directory from etcd's static pod.")
    ] = False,
    manifest: Annotated[Path | None, argument("[MANIFEST]", f"Manifest for --from-kubeadm; default: {MANIFEST}.")] = None,
) -> None:
    """Add a context for the endpoints given with --endpoint."""
    path = MANIFEST if manifest is None else path_of(str(manifest), "MANIFEST", code="usage").absolute()
    if from_kubeadm:
        session.override_flags(**with_kubeadm(session.flags, path)._asdict())
    elif manifest is not None:
        message = f"unexpected argument {printable(without_passwords(str(manifest)))}"
        raise usage(message, "write --endpoint before each URL, or --from-kubeadm before a manifest")
    flags = session.flags
    if not flags.endpoint:
        raise usage("a context needs endpoints", Command("context add", name, endpoint=[URL, URL]))
    drivers = dict(_parse_driver(text) for text in driver or [])
    entry = ContextEntry(
        endpoints=_endpoints_to_store(session),
        token_file=absolute_file(flags.token_file, "--token-file"),
        cacert=absolute_file(flags.cacert, "--cacert"),
        cert=absolute_file(flags.cert, "--cert"),
        key=absolute_file(flags.key, "--key"),
        engine=flags.engine.value if flags.engine else None,
        user=_user_to_store(session),
        password_file=absolute_file(flags.password_file, "--password-file"),
        timeout=flags.timeout,
        request_timeout=flags.request_timeout,
        manifest=str(path) if from_kubeadm else None,
        # Any other output format applies only to this command.
        output=flags.output.value if flags.output is OutputFormat.WIDE else None,
        driver=drivers.get(None),
        nodes={node_id: NodeEntry(driver=word) for node_id, word in drivers.items() if node_id is not None},
    )
    current = add_context(name, entry, dry_run=flags.dry_run)
    if flags.dry_run:
        session.output.show("plan", {"add": name}, [f"would add the context {name}"], names=[name])
        return
    view = [f"added: {name}{' (current)' if current else ''}"]
    data = {"name": name, "current": current, "endpoints": list(entry.endpoints)}
    if from_kubeadm:
        try:
            data["data_dir"] = directories_of(read_manifest(path))[0]
            view.append(printable(f"the member on this machine keeps its data in {data['data_dir']}"))
        except CtlError as error:
            session.output.warn(error.message, error.hint.under("to rebuild or restore members"))
    session.output.show("context", data, view, names=[name])


def _user_to_store(session: Session) -> str | None:
    """Return the name in `--user`. Only with `--password-file` can a colon be a part of a stored name."""
    typed = session.flags.user
    if typed is None or ":" not in typed:
        return typed
    if session.flags.password_file is not None:
        return session.settings.user
    hint = "set RAFTCTL_PASSWORD, or give the context a password-file"
    session.output.warn("the password in --user is not stored", hint)
    return typed.partition(":")[0]


def _endpoints_to_store(session: Session) -> tuple[str, ...]:
    """Return the URLs to store. A bare host at which no node answers yet is stored as it is, so that the port
    can be found later.
    """
    settings = session.settings
    found = session.ports_of_bare_hosts()
    flags, is_plain = session.flags, settings.endpoints[0].startswith("http:")
    is_kept = is_plain or flags.cacert or flags.cert  # otherwise only the full URL records that the endpoint uses https
    return tuple(
        url if url not in found else settings.bare_hosts[url] if len(found[url]) > 1 and is_kept else found[url][0]
        for url in settings.endpoints
    )


def _parse_driver(text: str) -> tuple[int | None, str]:
    node_id, equals, word = text.rpartition("=")
    if ((node := id_in(node_id)) is None and equals) or word not in {"http", "ssh", "local", "manual"}:
        hint = "write --driver ssh, or 3=http, 3=local or 3=manual for one node; the command driver is set in the configuration file"
        raise usage(f"--driver {text}: not a valid driver", hint)
    return node, word


def absolute_file(path: Path | None, where: str) -> str | None:
    if path is None:
        return None
    if str(path) == STANDARD_INPUT:
        raise usage(f"{where} -: a context cannot read from standard input", "give the path of a file")
    return str(path_of(str(path), where, code="usage").absolute())


def remove(session: Session, name: ContextArgument) -> None:
    """Remove a context. The cluster is not changed."""
    remove_context(name, dry_run=session.flags.dry_run)
    if session.flags.dry_run:
        session.output.show("plan", {"remove": name}, [f"would remove the context {name}"], names=[name])
        return
    session.output.show("context", {"name": name, "removed": True}, [f"removed: {name}"], names=[name])


def show_path(session: Session) -> None:
    """Print the path of the configuration file."""
    path = config_path()
    session.output.show("config-path", {"path": str(path), "exists": path.exists()}, [str(path)], names=[path])


def view(session: Session) -> None:
    """Show the configuration file."""
    text = without_passwords(text_of(config_path()))
    if any(map(_holds_password, parse(text, config_path()).contexts.values())):
        text = masked_in_toml(text)
    config = parse(text, config_path())
    data = msgspec.to_builtins(config, str_keys=True)
    session.output.show("config", data, [Verbatim(text.rstrip("\n"))] if text else [], names=sorted(config.contexts))
