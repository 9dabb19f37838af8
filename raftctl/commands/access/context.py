"""context, config: the clusters in the configuration file, and which of them is current."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from raft_engine.common.system.paths import exists
from raftctl.advice import NAME, URL, Advice, Command
from raftctl.commands.completers import complete_contexts
from raftctl.commands.options import ContextArgument, argument, option
from raftctl.config import etcdctl
from raftctl.config.editing import add_context, remove_context, use_context
from raftctl.config.environment import variable
from raftctl.config.etcd_user import masked, masked_in_toml
from raftctl.config.etcdctl_advice import warn_of_variables
from raftctl.config.file import ContextEntry, NodeEntry, no_such_context, parse, read_config, text_of
from raftctl.config.kubeadm import MANIFEST, with_kubeadm
from raftctl.config.manifest import read_manifest
from raftctl.config.node_drivers import driver_of
from raftctl.config.node_number import id_in
from raftctl.config.paths import config_path, path_of
from raftctl.config.reading import STANDARD_INPUT
from raftctl.config.settings import REQUEST_TIMEOUT_S, Engine, OutputFormat, Settings
from raftctl.errors import CtlError, usage, without_passwords
from raftctl.output.folding import Verbatim
from raftctl.output.tables import Column, Table
from raftctl.runbook.etcd.static_pod import directories_of
from raftctl.session import Session
from raftctl.text import printable
from raftctl.views.context import context_view


def list_contexts(session: Session) -> None:
    """List the contexts; * marks the current one."""
    config = read_config()
    current = session.settings.context_name
    urls = {name: [*map(without_passwords, entry.endpoints)] for name, entry in sorted(config.contexts.items())}
    # `items` is for JSON, and `rows` has the same facts for the table.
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
    entry = config.contexts[chosen]
    data: dict[str, Any] = {"name": chosen, **msgspec.to_builtins(entry, str_keys=True)}
    data["endpoints"] = [without_passwords(url) for url in data["endpoints"]]
    if _holds_password(entry):
        data["user"] = masked(data["user"])
    for node_id, node in data["nodes"].items():
        node["driver"] = driver_of(entry, int(node_id))
    session.output.show("context", data, context_view(data), names=[chosen])


def _holds_password(entry: ContextEntry) -> bool:
    """Return whether the context's user is written as `NAME:PASSWORD`. With a password file, a colon is part of the name."""
    return ":" in (entry.user or "") and entry.password_file is None


def use(session: Session, name: ContextArgument) -> None:
    """Make a context the current one."""
    changed = read_config().current_context != name
    use_context(name, dry_run=session.flags.dry_run)
    if session.flags.dry_run:
        session.output.show(
            "plan", {"use": name, "changed": changed}, [f"would make {name} the current context"], names=[name]
        )
        return
    for suffix in ("ENDPOINT", "CONTEXT"):
        points_elsewhere = variable(suffix) not in {None, name}
        if points_elsewhere:
            session.output.warn(f"RAFTCTL_{suffix} is set and takes precedence in this shell; run: unset RAFTCTL_{suffix}")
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
    """Add a context for the endpoints given with --endpoint.

    The context also keeps --cacert, --cert, --key and --token-file. For etcd, add --engine etcd, and --user with
    --password-file if it needs a login. A context of etcd also takes these settings from the variables of etcdctl.
    """
    manifest_path = _manifest_to_read(manifest, from_kubeadm=from_kubeadm)
    if manifest_path is not None:
        session.override_flags(**with_kubeadm(session.flags, manifest_path)._asdict())
    dry_run = session.flags.dry_run
    settings = session.settings.assuming(None)  # the current context lends nothing to a new one
    _check_endpoints(settings, name)
    entry = _new_entry(session, settings, driver or [], manifest_path)
    is_current = add_context(name, entry, dry_run=dry_run)
    if entry.user is not None and entry.password_file is None:
        _explain_password(session, name, settings)
    connection_lines = _connection_lines(entry) if settings.engine is Engine.ETCD else []
    if dry_run:
        session.output.show("plan", {"add": name}, [f"would add the context {name}", *connection_lines], names=[name])
        return
    _show_added(session, name, entry, connection_lines, is_current=is_current)


def _manifest_to_read(typed: Path | None, *, from_kubeadm: bool) -> Path | None:
    """Return the manifest of `--from-kubeadm`, or None without that option.

    Raises:
        CtlError: `usage` if a manifest was typed without the option.
    """
    if typed is None:
        return MANIFEST if from_kubeadm else None
    path = path_of(str(typed), "MANIFEST", code="usage").absolute()
    if not from_kubeadm:
        message = f"unexpected argument {printable(without_passwords(str(typed)))}"
        raise usage(message, "write --endpoint before each URL, or --from-kubeadm before a manifest")
    return path


def _new_entry(session: Session, settings: Settings, typed_drivers: Sequence[str], manifest: Path | None) -> ContextEntry:
    """Return what `context add` stores: the connection, the drivers, and the options that a context keeps."""
    flags = session.flags
    drivers = dict(_parse_driver(text, settings.engine) for text in typed_drivers)
    if settings.engine is Engine.ETCD:
        if "http" in drivers.values():
            session.output.warn("etcd has no driver http, so that choice is ignored", _DRIVER_HINTS[Engine.ETCD])
        connection = _connection_of_etcd(session, settings)
    else:
        connection = _connection_of_options(session)
    return msgspec.structs.replace(
        connection,
        insecure_allow_plaintext=flags.insecure_allow_plaintext or None,
        timeout=flags.timeout,
        manifest=None if manifest is None else str(manifest),
        # Any other output format applies only to this command.
        output=flags.output.value if flags.output is OutputFormat.WIDE else None,
        driver=drivers.get(None),  # the driver that was given for all nodes
        nodes={node_id: NodeEntry(driver=word) for node_id, word in drivers.items() if node_id is not None},
    )


def _show_added(
    session: Session, name: str, entry: ContextEntry, connection_lines: Sequence[str], *, is_current: bool
) -> None:
    lines = [f"added: {name} (current)" if is_current else f"added: {name}", *connection_lines]
    data = {"name": name, "current": is_current, "endpoints": list(entry.endpoints)}
    if entry.manifest is not None:
        try:
            data["data_dir"] = directories_of(read_manifest(Path(entry.manifest)))[0]
            lines.append(printable(f"the member on this machine keeps its data in {data['data_dir']}"))
        except CtlError as error:
            session.output.warn(error.message, error.hint.under("to rebuild or restore members"))
    session.output.show("context", data, lines, names=[name])


def _check_endpoints(settings: Settings, name: str) -> None:
    """Check that the endpoints were chosen: by --endpoint or, for etcd, by the environment."""
    if settings.flags.endpoint:
        return
    etcdctl_variables = etcdctl.names_set()
    if settings.engine is Engine.ETCD and (etcdctl_variables or not settings.has_default_endpoint):
        return
    hint = Advice(Command("context add", name, endpoint=[URL, URL], engine=settings.flags.engine))
    if etcdctl_variables:
        hint = Advice(hint, f"or, to store {', '.join(etcdctl_variables)}", Command("context add", name, engine="etcd"))
    raise usage("a context needs endpoints", hint)


def _connection_of_options(session: Session) -> ContextEntry:
    """Return a context with the endpoints and credentials of the command line."""
    flags = session.flags
    return ContextEntry(
        endpoints=session.settings.endpoints,
        token_file=absolute_file(flags.token_file, "--token-file"),
        cacert=absolute_file(flags.cacert, "--cacert"),
        cert=absolute_file(flags.cert, "--cert"),
        key=absolute_file(flags.key, "--key"),
        engine=flags.engine.value if flags.engine else None,
        user=_user_to_store(session.settings, flags.user),
        password_file=absolute_file(flags.password_file, "--password-file"),
        request_timeout=flags.request_timeout,
    )


def _connection_of_etcd(session: Session, settings: Settings) -> ContextEntry:
    """Return a context with the settings for etcd that the options and this shell's variables give."""

    def stored_path(name: str) -> str | None:
        """Return the file of a setting. An error names the option or variable `where` it was given."""
        return absolute_file(settings.path(name), where=settings.where(name) or "")

    warn_of_variables(settings)
    # Certificates in variables are ignored for http endpoints, but in a context they would turn TLS on. So they are
    # stored only for https endpoints.
    uses_tls = any(url.startswith("https:") for url in settings.endpoints)
    user = _user_to_store(settings, session.flags.user or variable("USER") or settings.user_of_etcdctl)
    request_timeout = _request_timeout_of_etcdctl(settings) or session.flags.request_timeout
    return ContextEntry(
        endpoints=settings.endpoints,
        engine=Engine.ETCD.value,
        token_file=absolute_file(session.flags.token_file, "--token-file"),
        cacert=stored_path("cacert") if uses_tls else None,
        cert=stored_path("cert") if uses_tls else None,
        key=stored_path("key") if uses_tls else None,
        user=user,
        password_file=stored_path("password_file"),
        request_timeout=request_timeout,
    )


def _request_timeout_of_etcdctl(settings: Settings) -> str | None:
    """Return the request timeout if etcdctl's variables, and no setting of raftctl, have raised it above the default."""
    is_set_for_raftctl = settings.where("request_timeout") is not None
    if is_set_for_raftctl or settings.request_timeout_s <= REQUEST_TIMEOUT_S:
        return None
    return f"{settings.request_timeout_s:.0f}s"


def _user_to_store(settings: Settings, written: str | None) -> str | None:
    """Return the name in `NAME[:PASSWORD]`, because a context stores no password.

    With both `--user` and `--password-file`, `Settings.user` decides: the colon is part of the name, unless the
    text after it is the password in that file.
    """
    if written is None or ":" not in written:
        return written
    if settings.flags.user is not None and settings.flags.password_file is not None:
        return settings.user
    return written.partition(":")[0]


def _connection_lines(entry: ContextEntry) -> list[Verbatim]:
    """Return a line for each stored setting of the connection. On etcd, they may come from options, variables or a manifest."""
    stored = {
        "endpoints": ", ".join(entry.endpoints),
        "cacert": entry.cacert,
        "cert": entry.cert,
        "key": entry.key,
        "user": entry.user,
        "password-file": entry.password_file,
        "request-timeout": entry.request_timeout,
    }
    return [Verbatim(printable(f"  {name}: {value}")) for name, value in stored.items() if value]


def _explain_password(session: Session, name: str, settings: Settings) -> None:
    """Say how the user of a new context gets a password."""
    how_to_set = f'set RAFTCTL_PASSWORD, or write password-file = "FILE" under [contexts.{name}] in {config_path()}'
    steps = [how_to_set]
    if settings.password_of_etcdctl is not None and any(map(etcdctl.connects_to, settings.endpoints)):
        steps = ["in this shell, the context uses etcdctl's password", f"elsewhere, {how_to_set}"]
    session.output.warn("a context stores no password", *steps)


_DRIVER_HINTS: Final = {
    Engine.RAFT: Advice(
        "write --driver ssh, or 3=http, 3=local or 3=manual for one node",
        "the command driver is set in the configuration file",
    ),
    Engine.ETCD: Advice(
        "write --driver ssh, local or manual, or 3=manual for the member with that number",
        "--from-kubeadm chooses the driver kubeadm",
        "the command driver is set in the configuration file",
    ),
}


def _parse_driver(text: str, engine: Engine) -> tuple[int | None, str]:
    """Return the node and the driver of `[NODE=]DRIVER`. The node is None if the driver is for all nodes."""
    node_id, equals, word = text.rpartition("=")
    node = id_in(node_id)
    if (equals and node is None) or word not in {"http", "ssh", "local", "manual"}:
        raise usage(f"--driver {text}: not a valid driver", _DRIVER_HINTS[engine])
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
    session.output.show("config-path", {"path": str(path), "exists": exists(path)}, [str(path)], names=[path])


def view(session: Session) -> None:
    """Show the configuration file."""
    text = without_passwords(text_of(config_path()))
    if any(map(_holds_password, parse(text, config_path()).contexts.values())):
        text = masked_in_toml(text)
    config = parse(text, config_path())  # from the masked text, so that the JSON shows no password either
    data = msgspec.to_builtins(config, str_keys=True)
    for name, entry in config.contexts.items():
        for node_id, node in entry.nodes.items():
            data["contexts"][name]["nodes"][str(node_id)]["driver"] = node.driver or driver_of(entry, node_id)
    session.output.show("config", data, [Verbatim(text.rstrip("\n"))] if text else [], names=sorted(config.contexts))
