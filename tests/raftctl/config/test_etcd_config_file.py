"""etcd's --config-file is read as etcd reads it, and an edit changes only the wanted options."""

from __future__ import annotations

import pytest

from raftctl.config.etcd_config_file import EtcdConfigFile
from raftctl.errors import CtlError

WANTED = {"initial-cluster": "a=https://[::1]:2380", "initial-cluster-state": "existing"}
FORMS = [
    "data-dir: /srv/é # kept",
    "data-dir:\t/srv/é\r\nwal-dir: ~\r\ninitial-cluster:\r\n",
    "# kept\rdata-dir: /srv/é\r",
    "  Data-Dir: /srv/é\n  initial-cluster: >-\n    a=b,\n    c=d\n\n  tls:\n    data-dir: /other\n",
    "data-dir: /other\ndata-dir: /srv/é\nDATA-DIR: /other\n---\ndata-dir: /other\n",
    'base: &base {data-dir: "/srv/\\u00e9"}\n<<: *base\n...\n',
    '{\n\t"data-dir": "/srv/é"\n}',
]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("text", FORMS)
def test_every_form_is_read_and_edited(text, encoding):
    data = EtcdConfigFile(text.encode(encoding), "file").with_options(WANTED)
    assert EtcdConfigFile(data, "file").options == {"data-dir": "/srv/é", **WANTED}
    assert data.decode(encoding).count("# kept") == text.count("# kept")


def test_a_file_is_read_with_a_pyyaml_that_lacks_libyaml(monkeypatch):
    monkeypatch.delattr("yaml.CSafeLoader")
    assert EtcdConfigFile(FORMS[5].encode(), "file").options == {"data-dir": "/srv/é"}


@pytest.mark.parametrize("data", [b"", b"- a", b"a: [", b"a: \xff", b"[" * 5000], ids=range(5))
def test_a_file_that_is_no_configuration_is_named(data):
    with pytest.raises(CtlError, match="the-file"):
        EtcdConfigFile(data, "the-file")
