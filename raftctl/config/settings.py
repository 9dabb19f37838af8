"""The settings of a command. The order of precedence is: option, RAFTCTL_* variable, context, default.

The configuration file is read only when a setting needs it, so that `version` and `context add` work with a
broken file. A token comes from a file or the environment, never from an option, as every user of a machine
can see command lines.

For etcd without a context, etcdctl's variables (ETCDCTL_*) take the place of the context (`follows_etcdctl`).

Source: docs/configuration.md.
"""

from __future__ import annotations

import enum
import functools
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

import msgspec

from raftctl.advice import FILE, HOST, NAME, URL, Advice, Command, Placeholder
from raftctl.config import etcdctl
from raftctl.config.durations import parse_duration
from raftctl.config.endpoint_url import endpoint_url, with_port
from raftctl.config.environment import etcdctl_variable, is_on, unquoted, variable
from raftctl.config.file import ConfigFile, ContextEntry, NodeEntry, no_such_context, read_config
from raftctl.config.known_clusters import last_reached
from raftctl.config.node_drivers import driver_of, is_of_etcd
from raftctl.config.paths import config_path, path_of
from raftctl.config.reading import read_text
from raftctl.errors import CtlError, usage

REQUEST_TIMEOUT_S: Final = 5.0
TLS_FILES: Final = ("cacert", "cert", "key")
POLL_TIMEOUT_S: Final = 1.0
"""Timeout for a status poll of several nodes: several round trips to another continent."""
_DEFAULT_OF_ETCDCTL: Final = "etcdctl's default"
_VARIABLE_OF_ETCDCTL: Final = "ETCDCTL_ENDPOINTS"


class OutputFormat(enum.StrEnum):
    """How data is written to stdout."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    JSONL = "jsonl"
    NAME = "name"


class ColorChoice(enum.StrEnum):
    AUTO = "auto"
    ALWAYS = "always"
    NEVER = "never"


class Engine(enum.StrEnum):
    """The software that the cluster runs."""

    RAFT = "raft"
    ETCD = "etcd"


class Flags(NamedTuple):
    """The common options as they were typed. An option that was not given is None or empty."""

    context: str | None = None
    endpoint: Sequence[str] = ()
    output: OutputFormat | None = None
    request_timeout: str | None = None
    timeout: str | None = None
    yes: bool = False
    confirm: str | None = None
    no_input: bool = False
    dry_run: bool = False
    override: Sequence[str] = ()
    reason: str | None = None
    token_file: Path | None = None
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    insecure_allow_plaintext: bool = False
    color: ColorChoice | None = None
    quiet: bool = False
    verbose: bool = False
    progress: bool = False
    is_fix: bool = False
    """Whether `doctor --fix` runs the command. No option sets this field."""
    rebuild_interval_s: float = 0.0
    """The `--rebuild-interval` of that `doctor --fix`."""
    engine: Engine | None = None
    user: str | None = None
    password_file: Path | None = None
    config: Path | None = None

    @property
    def user_without_password(self) -> str | None:
        """The value of `--user` for advice: a placeholder if the value may contain a password."""
        if self.user is None or ":" not in self.user:
            return self.user
        return Placeholder("NAME" if self.password_file else "NAME:PASSWORD")

    def over(self, lower: Flags) -> Flags:
        """Return these options, with any missing option taken from `lower`, the options before the command."""
        given = {name: value for name, value in self._asdict().items() if value not in (None, False, (), [])}
        return lower.but(**given)

    def but(self, **changes: Any) -> Self:
        """Return a copy of these options with some values changed."""
        return self._replace(**changes)


class Written(NamedTuple):
    """A setting as it was written.

    Attributes:
        where: The option, variable or key that holds the setting, as messages quote it.
    """

    text: str
    where: str

    @property
    def is_option(self) -> bool:
        return self.where.startswith("--")

    @property
    def code(self) -> str:
        """The error code for an invalid value."""
        return "usage" if self.is_option else "config"


class _WrittenEndpoints(NamedTuple):
    """The endpoints as they were written, and the option, variable or key that holds them."""

    texts: Sequence[str] = ()
    where: str = ""

    @property
    def are_default_of_etcdctl(self) -> bool:
        return self.where == _DEFAULT_OF_ETCDCTL

    @property
    def are_from_variable_of_etcdctl(self) -> bool:
        return self.where == _VARIABLE_OF_ETCDCTL


class _Login(NamedTuple):
    """The name of an etcd user, and the password that was written after it, if any."""

    name: str
    password: str | None


class Settings:
    """All settings, each resolved on first use.

    Raises:
        CtlError: `config` or `usage` if a setting is invalid.
    """

    def __init__(self, flags: Flags, config: ConfigFile | None = None) -> None:
        """Create the settings from the typed options.

        Args:
            config: The configuration file, if it was read already.
        """
        self.flags = flags
        self._config = config

    def assuming(self, context: ContextEntry | None) -> Settings:
        """Return these settings with a context that has no name and is in no file, or without any context."""
        settings = Settings(self.flags, self._config)
        # Assigning to a cached property presets its value, so neither is looked up.
        settings.context_name = None
        settings.context = context
        return settings

    @property
    def is_context_assumed(self) -> bool:
        return self.context_name is None and self.context is not None

    def check(self) -> None:
        """Check the durations on the command line, and the settings that a command may first use after it has
        made a change.

        Raises:
            CtlError: `config` or `usage` if a setting is invalid.
        """
        _ = self.output, self.color  # reading a setting raises its error
        for name in ("context", "confirm", "reason"):
            text: str = getattr(self.flags, name) or ""
            if _has_undecodable_bytes(text):
                raise usage(f"--{name}: {text!r} is not UTF-8", "type it again in a terminal that uses UTF-8")
        if self.flags.request_timeout is not None:
            parse_duration(self.flags.request_timeout, "--request-timeout")
        if self.flags.timeout is not None:
            parse_duration(self.flags.timeout, "--timeout", may_be_zero=True)  # 0: try once, do not wait

    # -- the context -------------------------------------------------------------------------------

    @functools.cached_property
    def context_name(self) -> str | None:
        """The name of the context, or None if endpoints were given or there is no current context.

        An endpoint on the command line excludes the context, so that the context's token is not sent to other
        hosts. With `--engine etcd` and etcdctl's variables, a current context of raft_engine is ignored too.
        """
        if self.flags.context is not None:
            return self.flags.context
        if self.flags.endpoint:
            return None
        if (from_env := variable("CONTEXT")) is not None:
            return from_env
        if variable("ENDPOINT"):
            return None
        if not os.path.exists(config_path()):  # noqa: PTH110 (raises no error)
            return None
        config = read_config()
        if self.flags.engine is Engine.ETCD and etcdctl.names_set() and _is_current_context_of_raft_engine(config):
            return None
        return config.current_context or None

    @functools.cached_property
    def context(self) -> ContextEntry | None:
        """The context, with every value in it checked."""
        name = self.context_name
        if name is None:
            return None
        config = self._config or read_config()
        if name not in config.contexts:
            raise no_such_context(name, config)
        entry = config.contexts[name]
        self._check_values(entry)
        return entry

    def _check_values(self, entry: ContextEntry) -> None:
        """Parse the durations and the output format of a context, only to report an invalid value at once."""
        for key in ("timeout", "request_timeout", "backup_max_age"):
            if (time := getattr(entry, key)) is not None:
                parse_duration(time, self._where_in_file(key), may_be_zero=key == "timeout", code="config")
        for node_id, node in entry.nodes.items():
            if node.time_limit is not None:
                parse_duration(node.time_limit, self._where_in_file(f"nodes.{node_id}.time-limit"), code="config")
        if entry.output is not None:
            _one_of(OutputFormat, Written(entry.output, self._where_in_file("output")))

    @functools.cached_property
    def context_if_readable(self) -> ContextEntry | None:
        """The context, or None if the context cannot be read. Errors about the configuration must be printable too."""
        try:
            return self.context
        except CtlError:
            return None

    @functools.cached_property
    def engine(self) -> Engine:
        """The software that the cluster runs. The environment variable applies only if there is no context."""
        if self.flags.engine is not None:
            return self.flags.engine
        if self.context is not None:
            return _one_of(Engine, Written(self.context.engine or Engine.RAFT, self._where_in_file("engine")))
        return _one_of(Engine, Written(variable("ENGINE") or Engine.RAFT, "RAFTCTL_ENGINE"))

    def node(self, node_id: int) -> NodeEntry:
        """Return how runbooks stop, wipe and start this node, with the driver that is in effect."""
        context = self.context or ContextEntry(())
        return msgspec.structs.replace(context.nodes.get(node_id, NodeEntry()), driver=driver_of(context, node_id))

    # -- the sources of a setting ------------------------------------------------------------------

    def where(self, name: str) -> str | None:
        """Return the option, variable or key that holds a setting, or None if the setting is not set."""
        written = self._written(name)
        return None if written is None else written.where

    def _written(self, name: str) -> Written | None:
        """Return a setting from its option, else its variable, else the context.

        One name serves for all three: `token_file` means `--token-file`, RAFTCTL_TOKEN_FILE and the key `token-file`.
        For etcd without a context, the TLS files may come from etcdctl's variables instead.
        """
        given = getattr(self.flags, name, None)
        if given is not None:
            return Written(str(given), f"--{name.replace('_', '-')}")
        from_env = variable(name.upper())
        if from_env is not None:
            return Written(from_env, f"RAFTCTL_{name.upper()}")
        if name in TLS_FILES and (of_etcdctl := self._written_for_etcdctl(name)) is not None:
            return of_etcdctl
        entry: str | None = getattr(self.context, name, None) if self.context else None
        return None if entry is None else Written(entry, self._where_in_file(name))

    def _written_for_etcdctl(self, name: str) -> Written | None:
        """Return a setting from etcdctl's environment variable, if that applies."""
        text = etcdctl_variable(name.upper())
        if text is None or not self.follows_etcdctl:
            return None
        return Written(text, f"ETCDCTL_{name.upper()}")

    def _where_in_file(self, name: str) -> str:
        """Return where a setting of the context stands in the configuration file, for messages."""
        return f"{config_path()}: contexts.{self.context_name}.{name.replace('_', '-')}"

    def path(self, name: str) -> Path | None:
        """Return the file that a setting names, or None if the setting is not set."""
        written = self._written(name)
        if written is None:
            return None
        is_of_context = written.where == self._where_in_file(name)
        relative_to = config_path().parent if is_of_context else None  # None means the current directory
        return path_of(written.text, written.where, relative_to, code=written.code)

    @property
    def follows_etcdctl(self) -> bool:
        """Whether etcdctl's variables apply. They do only for etcd without a context.

        The password is an exception, because it may also serve the user of a context (`password_of_etcdctl`).
        """
        return self.context is None and self.engine is Engine.ETCD

    # -- endpoints ---------------------------------------------------------------------------------

    @functools.cached_property
    def endpoints(self) -> tuple[str, ...]:
        texts, where = self._written_endpoints()
        if not texts:
            raise _no_cluster(self.engine)
        scheme = "https" if self._defaults_to_tls else "http"
        urls = [endpoint_url(self._with_port(text), where, scheme) for text in texts]
        if self.always_tls:
            return tuple(_with_scheme(url, "https") for url in urls)
        return tuple(urls)

    @property
    def where_endpoints(self) -> str:
        """The option, variable or key that holds the endpoints."""
        return self._written_endpoints().where

    @property
    def has_default_endpoint(self) -> bool:
        """Whether nothing names an endpoint, so that etcdctl's default is used."""
        return self._written_endpoints().are_default_of_etcdctl

    def _with_port(self, text: str) -> str:
        """Give a bare host the management port of raft_engine. An endpoint of etcd stays as it is."""
        try:
            if self.engine is Engine.ETCD:
                return text
            return with_port(text)
        except CtlError:
            return text  # `endpoint_url` says what is wrong

    @property
    def endpoints_if_any(self) -> tuple[str, ...]:
        """The endpoints, or an empty tuple if none is chosen, for a command that also works without endpoints."""
        return self.endpoints if self._written_endpoints().texts else ()

    @property
    def endpoints_are_of_context(self) -> bool:
        """Whether the endpoints come from the context, and not from an option or a variable."""
        return self.context is not None and self._written_endpoints().texts == _endpoints_in(self.context)

    def _written_endpoints(self) -> _WrittenEndpoints:
        """Return the endpoints of the first source that applies: option, variable, context, or etcdctl's settings."""
        if self.flags.endpoint:
            urls: list[str] = []
            for given in self.flags.endpoint:
                urls += _split_list(given) or [given]  # a value without any URL is kept, so that it is reported as invalid
            return _WrittenEndpoints(urls, "--endpoint")
        from_env = None if self.flags.context else variable("ENDPOINT")
        if from_env and (named := _split_list(from_env)):
            return _WrittenEndpoints(named, "RAFTCTL_ENDPOINT")
        if self.context is not None:
            return _WrittenEndpoints(_endpoints_in(self.context), self._where_in_file("endpoints"))
        if self.follows_etcdctl:
            return _endpoints_of_etcdctl()
        return _WrittenEndpoints()

    # TLS of the endpoints. The first row that applies decides.
    #
    #   an https endpoint, or certificates in an option or the context   TLS for all endpoints, even http:// ones
    #   certificates in a variable, or etcdctl's request for TLS         TLS for endpoints without a scheme
    #   otherwise                                                        no TLS
    #
    # Certificates in a variable count for less, because they may be intended for other clusters.

    @functools.cached_property
    def always_tls(self) -> bool:
        """Whether every node is asked over TLS, however its URL is written."""
        has_https_endpoint = any(url.lower().startswith("https:") for url in self._written_endpoints().texts)
        return has_https_endpoint or self._has_certificates_in_option_or_context

    @property
    def _defaults_to_tls(self) -> bool:
        """Whether an endpoint without a scheme is asked over TLS."""
        if self.always_tls or self._has_certificates_in_any_source:
            return True
        return self.follows_etcdctl and etcdctl.asks_for_tls()

    @property
    def _has_certificates_in_option_or_context(self) -> bool:
        sources = [source for source in (self.flags, self.context) if source is not None]
        return any(getattr(source, name) is not None for source in sources for name in TLS_FILES)

    @property
    def _has_certificates_in_any_source(self) -> bool:
        return any(self._written(name) is not None for name in TLS_FILES)

    @property
    def allows_plaintext(self) -> bool:
        """Whether a token or a password may go to other machines without TLS."""
        if self.flags.insecure_allow_plaintext:
            return True
        if variable("INSECURE_ALLOW_PLAINTEXT") is not None:
            return is_on("INSECURE_ALLOW_PLAINTEXT")
        return self.context is not None and bool(self.context.insecure_allow_plaintext)

    # -- output ------------------------------------------------------------------------------------

    @functools.cached_property
    def output(self) -> OutputFormat:
        if self.flags.output is not None:
            return self.flags.output
        from_env = variable("OUTPUT")
        if from_env is not None:
            return _one_of(OutputFormat, Written(from_env, "RAFTCTL_OUTPUT"))
        of_context = self.context_if_readable.output if self.context_if_readable else None
        return OutputFormat((of_context or OutputFormat.TABLE).strip().lower())

    @property
    def output_of_errors(self) -> OutputFormat:
        """The output format for errors: `output`, or a table if the format setting itself is invalid."""
        try:
            return self.output
        except CtlError:
            return OutputFormat.TABLE

    @functools.cached_property
    def color(self) -> ColorChoice:
        if self.flags.color is not None:
            return self.flags.color
        return _one_of(ColorChoice, Written(variable("COLOR") or ColorChoice.AUTO, "RAFTCTL_COLOR"))

    @property
    def color_of_errors(self) -> ColorChoice:
        """The colour choice for errors: `color`, or automatic if the colour setting itself is invalid."""
        try:
            return self.color
        except CtlError:
            return ColorChoice.AUTO

    @property
    def may_ask(self) -> bool:
        return not self.flags.no_input and not is_on("NO_INPUT")

    # -- durations ---------------------------------------------------------------------------------

    @functools.cached_property
    def request_timeout_s(self) -> float:
        return self._duration("request_timeout", max(REQUEST_TIMEOUT_S, self._timeout_of_etcdctl_s))

    @functools.cached_property
    def poll_timeout_s(self) -> float:
        """The timeout for a status poll of several nodes. It is shorter than a request's, unless a request
        timeout was set.
        """
        return self._duration("request_timeout", max(POLL_TIMEOUT_S, self._timeout_of_etcdctl_s))

    @property
    def _timeout_of_etcdctl_s(self) -> float:
        """The longest of etcdctl's timeouts, or 0 if they do not apply.

        It may lengthen raftctl's timeouts but never shortens them, because it may be meant only for connecting.
        """
        return etcdctl.longest_timeout_s() if self.follows_etcdctl else 0.0

    def timeout_s(self, default_s: float) -> float:
        """The value of `--timeout`, or `default_s`."""
        return self._duration("timeout", default_s, may_be_zero=True)

    @property
    def backup_max_age_s(self) -> float | None:
        """The maximum age of the last backup, or None if the context sets no maximum."""
        written = self.context.backup_max_age if self.context else None
        return None if written is None else parse_duration(written, self._where_in_file("backup_max_age"), code="config")

    def _duration(self, name: str, default_s: float, *, may_be_zero: bool = False) -> float:
        written = self._written(name)
        if written is None:
            return default_s
        return parse_duration(written.text, written.where, may_be_zero=may_be_zero, code=written.code)

    # -- the login to etcd -------------------------------------------------------------------------

    # A login has three sources. The user and the password each come from the first source that has one.
    #
    #   raftctl's login     NAME or NAME:PASSWORD   --user, RAFTCTL_USER or the context
    #   separate password   PASSWORD                RAFTCTL_PASSWORD or a password file
    #   etcdctl's login     NAME, PASSWORD or both  ETCDCTL_USER and ETCDCTL_PASSWORD, only for etcdctl's cluster

    @property
    def user(self) -> str | None:
        """The name of the etcd user: raftctl's own, or else etcdctl's if there is a password for it."""
        if (login := self._login_of_raftctl) is not None:
            return login.name
        name = self.user_of_etcdctl
        if name is None:
            return None
        has_password = etcdctl.login().password is not None or self._separate_password is not None
        return name if has_password else None

    @property
    def password(self) -> str:
        """The password of `user`: the one in NAME:PASSWORD, else raftctl's separate one, else etcdctl's.

        Raises:
            CtlError: `config` if no password is configured.
        """
        login = self._login_of_raftctl
        if login is not None and login.password is not None:
            return login.password
        if self._separate_password is not None:
            return self._separate_password
        if self.password_of_etcdctl is not None:
            return self.password_of_etcdctl
        hint = Advice("pass --password-file FILE, or set RAFTCTL_PASSWORD")
        if etcdctl.login().password is not None:
            hint = Advice(hint, "etcdctl's password is sent only for ETCDCTL_USER, and only to ETCDCTL_ENDPOINTS")
        raise CtlError("config", f"the user {self.user} needs a password", hint=hint)

    @property
    def _login_of_raftctl(self) -> _Login | None:
        """The login in `--user`, RAFTCTL_USER or the context, or None."""
        written = self._written("user")
        if written is None:
            return None
        name, colon, after_colon = written.text.partition(":")
        if not colon:
            return _Login(name, password=None)
        separate_password = self._separate_password_for(written.text)
        if separate_password is None or separate_password == after_colon:
            return _Login(name, password=after_colon)
        # As in etcdctl, `a:b` with the separate password `c` means the user `a:b`.
        return _Login(written.text, password=None)

    def _separate_password_for(self, written_user: str) -> str | None:
        """Return the separate password, or None if it is not meant for this user."""
        if self.flags.password_file or variable("PASSWORD") or variable("PASSWORD_FILE"):
            return self._separate_password  # an option or a variable is for any user
        if self.context is not None and self.context.user == written_user:
            return self._separate_password  # the context's password file is for the context's user
        return None

    @functools.cached_property
    def _separate_password(self) -> str | None:
        """The password in RAFTCTL_PASSWORD or in a password file, as opposed to one inside the user's name."""
        from_env = variable("PASSWORD")
        if from_env is not None and self.flags.password_file is None:
            return from_env
        path = self.path("password_file")
        return None if path is None else _secret_in(path, "password").rstrip("\r\n")

    # -- the login in etcdctl's variables ----------------------------------------------------------

    @property
    def user_of_etcdctl(self) -> str | None:
        """The name in ETCDCTL_USER, if that variable applies to the endpoints."""
        return etcdctl.login().user if self.follows_etcdctl and self.may_use_login_of_etcdctl else None

    @property
    def password_of_etcdctl(self) -> str | None:
        """etcdctl's password, if it is meant for this user and these endpoints. The user may be that of a context."""
        login = etcdctl.login()
        is_of_other_user = login.user is not None and login.user != self.user
        if is_of_other_user or not self.may_use_login_of_etcdctl:
            return None
        return login.password

    @property
    def logs_in_as_etcdctl(self) -> bool:
        """Whether `password` comes from etcdctl's variables."""
        if self.engine is not Engine.ETCD or self.user is None:
            return False
        login = self._login_of_raftctl
        has_own_password = (login is not None and login.password is not None) or self._separate_password is not None
        return not has_own_password and self.password_of_etcdctl is not None

    @property
    def may_use_login_of_etcdctl(self) -> bool:
        """Whether etcdctl's user and password may be sent to the chosen endpoints.

        They are meant for the cluster that etcdctl connects to, and must not leak to another one.
        """
        if self.endpoints_are_of_context:
            # All endpoints of a context belong to one cluster, so one match is enough.
            return any(map(etcdctl.connects_to, self.endpoints))
        if self.follows_etcdctl and _etcdctl_names_no_cluster():
            return True  # as in etcdctl, the login is then meant for the endpoints on the command line
        if self._written_endpoints().are_from_variable_of_etcdctl:
            # etcdctl prefers the endpoints in DNS to that variable, and they may belong to another cluster.
            return not etcdctl.uses_discovery()
        # Nothing shows that these endpoints belong to one cluster, so each of them must match.
        return all(map(etcdctl.connects_to, self.endpoints))

    # -- the token and the certificates ------------------------------------------------------------

    @property
    def token_file(self) -> Path | None:
        return self.path("token_file")

    @functools.cached_property
    def token(self) -> str | None:
        """The bearer token, without white space around it."""
        from_env = variable("TOKEN")
        if self.flags.token_file is None and from_env is not None:
            return one_token(from_env, "RAFTCTL_TOKEN")
        path = self.token_file
        return None if path is None else read_token(path)

    @property
    def token_file_in_use(self) -> Path | None:
        """The token file, unless RAFTCTL_TOKEN takes precedence."""
        return self.token_file if self.flags.token_file is not None or variable("TOKEN") is None else None

    @property
    def secret_files(self) -> list[Path]:
        """The files with secrets that requests are sent with."""
        key_file = self.key if self.always_tls else None
        files = [self.token_file_in_use, key_file, self.path("password_file")]
        return [path for path in files if path is not None and str(path) != "-"]

    @property
    def cacert(self) -> Path | None:
        return self.path("cacert")

    @property
    def cert(self) -> Path | None:
        return self.path("cert")

    @property
    def key(self) -> Path | None:
        """The key file that was named, otherwise the key file that `raftctl cert` writes next to the certificate."""
        named = self.path("key")
        cert = self.cert
        if named is not None or cert is None:
            return named
        beside = f"{os.path.splitext(cert)[0]}.key"  # noqa: PTH122 (raises no error, whatever was written)
        return Path(beside) if os.path.exists(beside) else None  # noqa: PTH110


def _has_undecodable_bytes(argument: str) -> bool:
    """Return whether an argument was not UTF-8. Python decodes the offending bytes as surrogates."""
    return not argument.isascii() and any("\ud800" <= character <= "\udfff" for character in argument)


def _etcdctl_names_no_cluster() -> bool:
    return not etcdctl.endpoints() and not etcdctl.uses_discovery()


def _endpoints_of_etcdctl() -> _WrittenEndpoints:
    """Return the endpoints that etcdctl would use. There are none if it would look them up in DNS."""
    if named := etcdctl.endpoints():
        return _WrittenEndpoints(named, _VARIABLE_OF_ETCDCTL)
    if etcdctl.uses_discovery():
        return _WrittenEndpoints()
    return _WrittenEndpoints([etcdctl.DEFAULT_ENDPOINT], _DEFAULT_OF_ETCDCTL)


def _is_current_context_of_raft_engine(config: ConfigFile) -> bool:
    """Return whether the current context is known to belong to a raft_engine cluster.

    A context without `engine` may be used with `--engine etcd`, so other evidence is needed: a setting that only
    raft_engine uses, or the record of the cluster that the context last reached. Only etcd's record has peers.
    """
    name = config.current_context or ""
    entry = config.contexts.get(name)
    if entry is None or is_of_etcd(entry):
        return False
    if entry.engine or entry.sandbox or entry.token_file:
        return True
    reached = last_reached(name)
    return reached is not None and not reached.peers


def _no_cluster(engine: Engine) -> CtlError:
    """Return the error for a command that has no endpoint."""
    if engine is Engine.ETCD:  # etcdctl's default applies in every other case
        message = "ETCDCTL_DISCOVERY_SRV is not supported: raftctl does not look endpoints up in DNS"
        hint = "unset it, and put a client URL from `etcdctl member list` into ETCDCTL_ENDPOINTS"
        return CtlError("config", message, hint=hint)
    steps = Advice(
        Advice("to add your cluster", Command("context add", NAME, endpoint=URL)),
        Advice("if you have an access file from its admin", Command("context import", FILE)),
        Advice("to set up a new cluster", Command("cluster new", NAME, HOST)),
        Advice("to start a local cluster", Command("dev up")),
    )
    if names := etcdctl.names_set():
        to_use = Advice(f"to use {', '.join(names)}, add --engine etcd")
        steps = Advice(to_use, "to keep these settings", Command("context add", NAME, engine="etcd"), steps)
    return CtlError("config", "no cluster was chosen: there is no current context and no endpoint", hint=steps)


def _one_of[Choice: enum.StrEnum](kind: type[Choice], written: Written) -> Choice:
    """Return the member of an enumeration, ignoring upper and lower case.

    Raises:
        CtlError: The text names no member. The error lists the members.
    """
    try:
        return kind(written.text.strip().lower())
    except ValueError:
        message = f"{written.where}: {written.text!r} is not one of {', '.join(kind)}"
        raise CtlError(written.code, message, hint=f"for example, write {next(iter(kind))}") from None


def _with_scheme(url: str, scheme: str) -> str:
    """Return a URL with `scheme` in place of its own."""
    return f"{scheme}:{url.partition(':')[2]}"


def urls_in(written: str) -> list[str]:
    """Return the URLs in one item of a context's endpoints, to compare their hosts and ports."""
    return [endpoint_url(with_port(text), "endpoints") for text in _split_list(written)]


def _endpoints_in(context: ContextEntry) -> list[str]:
    """Return the endpoints of a context as they are written. One item may list several."""
    return _split_list(" ".join(context.endpoints))


def _split_list(text: str) -> list[str]:
    """Return the parts of a list that is separated by commas, semicolons or spaces."""
    return text.replace(",", " ").replace(";", " ").split()


def _secret_in(path: Path, what: str) -> str:
    try:
        return read_text(path)
    except FileNotFoundError as error:
        if not path.suffix and path.absolute().parent == Path.cwd():  # a bare word may be the secret itself
            hint = f"name a file that holds the {what}, not the {what} itself"
            raise CtlError("config", f"the {what} file is not in the current directory", hint=hint) from None
        raise CtlError("config", f"the {what} file {path} cannot be read: {error.strerror}") from error


def read_token(path: Path) -> str:
    """Return the token in a file, or raise the error `config`."""
    return one_token(_secret_in(path, "token"), f"the token file {path}")


def one_token(text: str, where: str) -> str:
    """Return the token in `text`.

    Raises:
        CtlError: `config` if the text is not a valid token. The message never quotes the text.
    """
    token = unquoted(text).removeprefix("Bearer ").strip()
    words = len(token.split())
    if words == 0:
        problem = "is empty"
    elif words > 1:
        problem = f"holds {words} words"
    elif not token.isascii() or not token.isprintable():
        problem = "contains invalid characters"
    else:
        return token
    raise CtlError("config", f"{where} {problem}; it must hold one token", hint="write the token alone, on one line")
