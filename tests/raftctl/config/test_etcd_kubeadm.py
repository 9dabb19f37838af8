"""A context from the static pod of kubeadm."""

from __future__ import annotations

import pytest

_MANIFEST = """\
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://127.0.0.1:2379
    # - --advertise-client-urls=https://127.0.0.9:2379
    - --peer-trusted-ca-file=/elsewhere/ca.crt
    - "--trusted-ca-file={folder}/ca.crt"
"""


@pytest.fixture
def manifest(tmp_path):
    for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"):
        (tmp_path / name).touch()
    (tmp_path / "etcd.yaml").write_text(_MANIFEST.format(folder=tmp_path), "utf-8")
    return tmp_path / "etcd.yaml"


def test_endpoints_and_certificates_come_from_the_manifest(raftctl, manifest):
    raftctl(f"context add cp --from-kubeadm {manifest}")
    shown = raftctl("context show cp -o json").data
    assert (shown["engine"], shown["endpoints"]) == ("etcd", ["https://127.0.0.1:2379"])
    assert (shown["cacert"], shown["key"]) == (f"{manifest.parent}/ca.crt", f"{manifest.parent}/healthcheck-client.key")


def test_options_take_precedence(raftctl, manifest):
    raftctl(f"context add cp --from-kubeadm {manifest} -e https://127.0.0.2:2379")
    assert raftctl("context show cp -o json").data["endpoints"] == ["https://127.0.0.2:2379"]


@pytest.mark.slow
def test_what_is_missing_is_named(raftctl, manifest):
    assert "--from-kubeadm" in raftctl(f"context add cp {manifest}", code=2).err
    assert "cannot be read" in raftctl(f"context add cp --from-kubeadm {manifest}.old", code=2).err
    assert "advertise-client-urls" in raftctl(f"context add cp --from-kubeadm {manifest.parent}/ca.crt", code=2).err
    manifest.with_name("healthcheck-client.key").unlink()
    assert "--key FILE" in raftctl(f"context add cp --from-kubeadm {manifest}", code=2).err
