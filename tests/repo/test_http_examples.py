"""Does each example of docs/http-api.md fit its route?"""

from __future__ import annotations

import re
import shlex

import msgspec
import pytest

from raft_engine.management.page import PAGE
from raft_engine.management.routes.kv_table import KV_ENDPOINTS
from raft_engine.management.routes.openapi import DESCRIPTION
from raft_engine.management.routes.table import ENDPOINTS
from scripts.generate_http_api import EXAMPLES

ROUTES = {f"{row.method} {row.path}": row for row in [PAGE, *ENDPOINTS, DESCRIPTION, *KV_ENDPOINTS]}


@pytest.mark.parametrize(("name", "example"), EXAMPLES.items(), ids=EXAMPLES)
def test_an_example_has_method_path_and_body_of_its_route(name: str, example: str):
    words = shlex.split(example)
    method = words[words.index("-X") + 1] if "-X" in words else "POST" if "--json" in words else "GET"
    path, _, query = words[-1].removeprefix("$NODE").partition("?")
    template = name.partition(" ")[2]
    assert re.fullmatch(re.sub(r"{\w+}", r"[^/]+", template), path)
    assert name.partition(" ")[0] == method
    assert {pair.partition("=")[0] for pair in query.split("&") if pair} <= set(ROUTES[name].query)
    if "--json" in words:
        kind = ROUTES[name].request
        assert isinstance(kind, type)
        msgspec.json.decode(words[words.index("--json") + 1], type=kind)
