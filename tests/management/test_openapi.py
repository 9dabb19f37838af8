"""The description holds what the endpoint does."""

from __future__ import annotations

import re

import msgspec
import pytest

from raft_engine.common.status_reply import Status
from raft_engine.management.page import PAGE
from raft_engine.management.protocol.problems import PROBLEMS
from raft_engine.management.routes.kv_table import KV_ENDPOINTS
from raft_engine.management.routes.openapi import DESCRIPTION, description
from raft_engine.management.routes.table import ENDPOINTS

ROWS = [PAGE, *ENDPOINTS, DESCRIPTION, *KV_ENDPOINTS]


def operations():
    return [(path, method, operation) for path, item in description()["paths"].items() for method, operation in item.items()]


@pytest.mark.slow
async def test_it_is_served_as_json(client):
    reply = await client.get("/openapi.json")
    assert (reply.status_code, reply.headers["content-type"]) == (200, "application/json")
    assert reply.json()["openapi"] == "3.1.0"


def test_every_row_of_the_tables_is_in_it_and_nothing_else():
    assert {(path, method.upper()) for path, method, _ in operations()} == {(row.path, row.method) for row in ROWS}


def test_every_reference_leads_somewhere():
    document = description()

    def references(value):
        if isinstance(value, dict):
            if "$ref" in value:
                yield value["$ref"]
            for inner in value.values():
                yield from references(inner)
        elif isinstance(value, list):
            for inner in value:
                yield from references(inner)

    found = set(references(document))
    assert found
    for reference in found:
        target = document
        for step in reference.removeprefix("#/").split("/"):
            target = target[step]
        assert target


@pytest.mark.slow
def test_every_operation_has_a_success_its_errors_and_a_name_of_its_own():
    names = [operation["operationId"] for _, _, operation in operations()]
    assert len(set(names)) == len(names)
    for path, _, operation in operations():
        statuses = set(operation["responses"])
        assert statuses & {"200", "202"}, path
        assert {"400", "500"} <= statuses, path
        assert "security" in operation
        assert operation["summary"].endswith(".")


def test_every_path_parameter_is_described():
    for path, _, operation in operations():
        named = [parameter["name"] for parameter in operation["parameters"] if parameter["in"] == "path"]
        assert named == re.findall(r"{(\w+)}", path)


def test_every_code_a_row_names_is_in_the_table_of_problems():
    assert {code for row in ROWS for code in row.codes} <= set(PROBLEMS)


def test_every_mutation_takes_an_idempotency_key_and_may_redirect():
    for path, method, operation in operations():
        headers = [parameter["name"] for parameter in operation["parameters"] if parameter["in"] == "header"]
        is_exempt = path.startswith(("/v1/commands", "/v1/queries")) or (method, path) == ("patch", "/v1/kv/{key}")
        assert ("Idempotency-Key" in headers) is (method != "get" and not is_exempt)
        assert ("307" in operation["responses"]) is (method != "get")


def test_a_revision_of_a_reply_fits_the_parameter_of_the_next_request():
    document = description()
    parameters = {one["name"]: one["schema"] for one in document["paths"]["/v1/changes"]["get"]["parameters"]}
    fields = document["components"]["schemas"]["ChangeList"]["properties"]
    assert parameters["after_revision"]["type"] == fields["upto_revision"]["type"] == "integer"


def test_no_default_makes_a_generated_client_require_a_field_of_a_request():
    schemas = description()["components"]["schemas"]
    for name in ["PutOperation", *(row.request.__name__ for row in ROWS if isinstance(row.request, type))]:
        assert not any("default" in field for field in schemas[name]["properties"].values()), name


def test_a_value_is_binary_in_both_directions():
    item = description()["paths"]["/v1/kv/{key}"]
    for body in (item["put"]["requestBody"], item["get"]["responses"]["200"]):
        assert body["content"]["application/octet-stream"]["schema"]["format"] == "binary"


async def test_an_etag_is_declared_where_it_is_sent(client):
    paths = description()["paths"]
    for method, path in [("put", "/v1/kv/{key}"), ("get", "/v1/kv/{key}"), ("get", "/v1/kv"), ("get", "/v1/status")]:
        reply = await client.request(method, path.format(key="k"))
        assert reply.status_code == 200
        assert ("ETag" in paths[path][method]["responses"]["200"]["headers"]) == ("etag" in reply.headers), path


def test_a_status_with_only_defaults_has_exactly_the_required_fields():
    """raftctl shares the struct, so its defaults must neither make a field optional nor keep it from being sent."""
    sent = msgspec.to_builtins(Status(cluster="demo", node_id=1))
    required = description()["components"]["schemas"]["Status"]["required"]
    assert sent.keys() == set(required)
    assert {"term", "leader", "alarms", "free_bytes"} <= sent.keys()
    assert not {"replication", "stalled_members", "reading"} & sent.keys()
