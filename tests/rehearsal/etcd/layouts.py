"""The ways in which people give etcd its options under systemd, and the move of a host from one way to another."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tests.rehearsal.hosts import Host

Options = dict[str, str]
DATA_DIR: Final = "/var/lib/etcd/default"
LOG_IN_DATA: Final = f"{DATA_DIR}/member/wal"
OWN_LOG: Final = "/var/lib/etcd/the log"
UNIT: Final = "/etc/systemd/system/etcd.service"
_DEBIAN_FILE: Final = "/etc/default/etcd"


@dataclass(frozen=True)
class Layout:
    files: Callable[[Options], dict[str, str]]
    """Returns the text of each file."""
    edited: tuple[str, ...]
    """The files that a rebuild changes."""
    log: str = LOG_IN_DATA

    def install(self, host: Host, options: Options) -> None:
        """Restart the member of a host with this layout, and wait until it serves."""
        host.run("systemctl", "stop", "etcd")
        # Each restore and rebuild keeps a copy of the old data, and those of all layouts would fill the volume.
        host.run("sh", "-c", 'rm -rf "$0"/retired-* "$1".retired-*', DATA_DIR, OWN_LOG)
        log = OWN_LOG if host.path(OWN_LOG).exists() else LOG_IN_DATA
        if log != self.log:
            host.run("mv", log, self.log)
        host.run("rm", "-rf", UNIT, f"{UNIT}.d", _DEBIAN_FILE)
        directories = {"data-dir": DATA_DIR} if self.log == LOG_IN_DATA else {"data-dir": DATA_DIR, "wal-dir": self.log}
        for name, text in self.files(options | directories).items():
            host.path(name).parent.mkdir(exist_ok=True)
            host.path(name).write_text(text)
        host.run("sh", "-c", "systemctl daemon-reload && systemctl reenable etcd && systemctl start etcd")


def variables(options: Options, form: str = '{}="{}"\n') -> str:
    return "".join(form.format(f"ETCD_{name.upper().replace('-', '_')}", value) for name, value in options.items())


def _unit(lines: str) -> str:
    service = "Type=notify\nUser=etcd\nRestart=on-failure\nRestartSec=5\n"
    return f"[Service]\n{service}{lines}\n[Install]\nWantedBy=multi-user.target\n"


def _take(options: Options, word: str) -> Options:
    """Remove the options whose names have a word, and return them."""
    return {name: options.pop(name) for name in [*options] if word in name}


def _debian(options: Options) -> dict[str, str]:
    del options["data-dir"]
    return {_DEBIAN_FILE: variables(options)}


def _flags(options: Options) -> dict[str, str]:
    """A drop-in replaces the command, which has variables and both forms of a flag."""
    tls = " ".join(f"--{name}={value}" for name, value in (_take(options, "cert") | _take(options, "file")).items())
    environment = f'Environment=MEMBER={options.pop("name")} "TLS={tls}"'
    flags = "".join(f' \\\n  --{name} "{value}"' for name, value in options.items())
    return {
        UNIT: _unit("ExecStart=/usr/bin/etcd --name other --data-dir /srv/other --initial-cluster-state new"),
        f"{UNIT}.d/flags.conf": f"[Service]\n{environment}\nExecStart=\nExecStart=/usr/bin/etcd --name=${{MEMBER}} $TLS{flags}\n",
    }


def _environment(options: Options) -> dict[str, str]:
    del options["initial-cluster-state"]
    return {UNIT: _unit(variables(options, 'Environment="{}={}"\n') + "ExecStart=/usr/bin/etcd")}


def _files(options: Options) -> dict[str, str]:
    """The last file overrides the first one, and an optional file is missing."""
    names = ("/etc/etcd.env", "-/etc/etcd/absent.env", "-/etc/etcd/member.env")
    return {
        UNIT: _unit("".join(f"EnvironmentFile={name}\n" for name in names) + "ExecStart=/usr/bin/etcd"),
        "/etc/etcd/member.env": variables(_take(options, "dir") | _take(options, "state")),
        "/etc/etcd.env": variables(options | {"data-dir": "/srv/other"}, "{}={}\n"),
    }


def _config(options: Options) -> dict[str, object]:
    """Return the options as a --config-file has them."""
    tls = {name: options[name] for name in ("cert-file", "key-file", "trusted-ca-file")} | {"client-cert-auth": True}
    _take(options, "cert"), _take(options, "file")
    numbers = {name: int(value) for name, value in _take(options, "timeout").items()}
    return {
        **options,
        **numbers,
        "enable-grpc-gateway": True,
        "client-transport-security": tls,
        "peer-transport-security": tls,
    }


def _yaml(options: Options) -> dict[str, str]:
    return {
        UNIT: _unit("ExecStart=/usr/bin/etcd --config-file /etc/etcd/etcd.yaml"),
        "/etc/etcd/etcd.yaml": "".join(f"{name}: {json.dumps(value)}\n" for name, value in _config(options).items()),
    }


def _json(options: Options) -> dict[str, str]:
    return {
        UNIT: _unit("Environment=ETCD_CONFIG_FILE=/etc/etcd/etcd.json\nExecStart=/usr/bin/etcd"),
        "/etc/etcd/etcd.json": json.dumps(_config(options)),
    }


LAYOUTS: Final = {
    "flags": Layout(_flags, (f"{UNIT}.d/flags.conf",), OWN_LOG),
    "environment": Layout(_environment, (UNIT, f"{UNIT}.d/raftctl-join.conf")),
    "files": Layout(_files, ("/etc/etcd.env", "/etc/etcd/member.env")),
    "yaml": Layout(_yaml, ("/etc/etcd/etcd.yaml",), OWN_LOG),
    "json": Layout(_json, ("/etc/etcd/etcd.json",)),
    "debian": Layout(_debian, (_DEBIAN_FILE,)),
}
