"""Finds the endpoints and certificates of etcd in the static pod that kubeadm writes.

kubeadm mounts the certificates at the paths that they have on the host.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from raft_engine.common.system.paths import is_file
from raftctl.config.manifest import read_manifest
from raftctl.config.settings import Engine, Flags
from raftctl.errors import usage

MANIFEST: Final = Path("/etc/kubernetes/manifests/etcd.yaml")
_CLIENT: Final = "healthcheck-client"


def with_kubeadm(flags: Flags, manifest: Path) -> Flags:
    """Return `flags`, with the missing values taken from a manifest.

    Raises:
        CtlError: `usage` if the manifest cannot be read or is not etcd's, or if a certificate is missing.
    """
    if flags.engine is Engine.RAFT:
        raise usage("--from-kubeadm is for etcd", "leave out --engine")
    options = read_manifest(manifest).options
    if "advertise-client-urls" not in options:
        hint = "name the static pod of etcd, or use --engine etcd with --endpoint, --cacert, --cert and --key"
        raise usage(f"{manifest} has no container with --advertise-client-urls", hint)
    of_manifest = Flags(engine=Engine.ETCD, endpoint=[options["advertise-client-urls"]])
    if "trusted-ca-file" in options:
        authority = Path(options["trusted-ca-file"])
        files = {"cacert": authority}
        if flags.cert is None:
            files |= {"cert": authority.with_name(f"{_CLIENT}.crt"), "key": authority.with_name(f"{_CLIENT}.key")}
        for name, path in files.items():
            if getattr(flags, name) is None and not is_file(path):
                raise usage(f"kubeadm's file {path} does not exist", f"name the file: --{name} FILE")
        of_manifest = of_manifest.but(**files)
    return flags.over(of_manifest)  # a typed option takes precedence over the manifest
