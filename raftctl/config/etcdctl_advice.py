"""Tells the operator which of etcdctl's variables a command does not follow, and why."""

from __future__ import annotations

from typing import Final

from raftctl.advice import Advice
from raftctl.config import etcdctl
from raftctl.config.environment import etcdctl_variable
from raftctl.config.settings import Engine, Settings
from raftctl.config.warning import warn
from raftctl.errors import CtlError

_TO_LEAVE_CONTEXT: Final = 'to use the variables in place of the context, add --engine etcd -e "$ETCDCTL_ENDPOINTS"'


def warn_of_variables(settings: Settings) -> None:
    """Warn of each variable that would make etcdctl connect in another way than this command does."""
    if settings.follows_etcdctl:
        _warn_of_unsupported(settings)
        _warn_of_other_endpoints(settings)
    elif _may_mean_other_cluster(settings):
        warn(f"the current context {settings.context_name} is used, not ETCDCTL_ENDPOINTS", _TO_LEAVE_CONTEXT)


def warn_of_missing_password(settings: Settings) -> None:
    """Warn if etcdctl would ask for a password. The command continues, because a certificate may be enough."""
    if settings.user is None and settings.user_of_etcdctl is not None:
        hint = "set ETCDCTL_PASSWORD, or pass --password-file FILE"
        warn("ETCDCTL_USER has no password, and raftctl does not ask for one, so it does not log in", hint)


def hint_after_failure(settings: Settings) -> Advice:
    """Return a hint on whether etcdctl's variables were used for a connection or a login that has failed."""
    names = ", ".join(etcdctl.names_set())
    try:
        if not names or settings.engine is not Engine.ETCD:
            return Advice()
        if settings.follows_etcdctl:
            return Advice(f"the environment sets {names}")
    except CtlError:  # these properties raise if the configuration is invalid, which the command's error already says
        return Advice()
    return Advice(f"context {settings.context_name} takes precedence over {names}")


def _may_mean_other_cluster(settings: Settings) -> bool:
    """Return whether `--engine etcd` was typed without `-c`, in a shell in which etcdctl reaches other endpoints."""
    if settings.flags.engine is None or settings.flags.context or not etcdctl.endpoints():
        return False
    return not any(map(etcdctl.connects_to, settings.endpoints))


def _warn_of_unsupported(settings: Settings) -> None:
    if etcdctl.uses_discovery():
        warn(f"ETCDCTL_DISCOVERY_SRV is not supported, so raftctl uses {', '.join(settings.endpoints)}")
    if etcdctl.skips_verification() and any(url.startswith("https:") for url in settings.endpoints):
        message = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY is not supported: raftctl always verifies the members' certificates"
        warn(message, "name their CA, or a self-signed certificate itself, in ETCDCTL_CACERT")
    if etcdctl_variable("AUTH_JWT_TOKEN") is not None:
        warn("ETCDCTL_AUTH_JWT_TOKEN is not supported", "log in with a user or with a client certificate")
    for old, new in etcdctl.OF_VERSION_2.items():
        if etcdctl_variable(old) is not None and etcdctl_variable(new) is None:
            warn(f"ETCDCTL_{old} belongs to etcd's API 2, and is not read", f"set ETCDCTL_{new}")
    for name in etcdctl.TIMEOUTS:
        if etcdctl.duration_s(etcdctl_variable(name) or "0") is None:
            warn(f"ETCDCTL_{name} is not a duration, and is not used", "write a number with a unit, such as 10s")


def _warn_of_other_endpoints(settings: Settings) -> None:
    """Say what happens to etcdctl's credentials at endpoints that etcdctl would not connect to.

    The login is withheld from such endpoints, but the certificate is still presented.
    """
    if settings.may_use_login_of_etcdctl:
        return
    if settings.user is None and etcdctl.login().user is not None:
        hint = "unset ETCDCTL_DISCOVERY_SRV" if etcdctl.uses_discovery() else "put the endpoints into ETCDCTL_ENDPOINTS"
        warn("ETCDCTL_USER is not used, as it may be meant for another cluster", f"to use it, {hint}")
    if settings.where("cert") == "ETCDCTL_CERT" and not etcdctl.uses_discovery():
        warn("the certificate in ETCDCTL_CERT is used for an endpoint that is not in ETCDCTL_ENDPOINTS")
