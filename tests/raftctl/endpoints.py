"""The endpoints of a fake cluster."""

from __future__ import annotations

import json

from tests.raftctl.fake_cluster import url


def endpoints(raftctl, *nodes, more=""):
    listed = json.dumps([url(node) for node in nodes])
    raftctl.config.write_text(f'current-context = "demo"\n[contexts.demo]\nendpoints = {listed}\n{more}', "utf-8")
