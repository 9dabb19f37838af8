"""Pydantic models as arguments, results and state: raft_engine/recipes/values."""

from __future__ import annotations

import dataclasses
import pickle
import re

import pydantic
import pytest

from raft_engine import Replicated, command, query
from raft_engine.errors import Rejected
from raft_engine.testing.memory_cluster import MemoryCluster


class Hook(pydantic.BaseModel):
    url: pydantic.HttpUrl
    events: re.Pattern[str] = re.compile("order.*")
    database: pydantic.PostgresDsn | None = None
    secret: pydantic.SecretStr | None = None
    address: pydantic.IPvAnyAddress | None = None
    since: pydantic.AwareDatetime | None = None
    size: pydantic.ByteSize | None = None


@dataclasses.dataclass
class Link:
    url: str


class Hooks(Replicated):
    hooks: list[Hook]

    @command
    def add(self, hooks: list[Hook]) -> list[Hook]:
        self.hooks += hooks
        return self.hooks

    @command
    def parse(self, url: str) -> None:
        Hook(url=url)

    @query
    def kind_of(self, value: Hook | Link) -> str:
        return type(value).__name__


FIELDS = {
    "url": "https://example.org/a?b=1",
    "events": re.compile("paid", re.IGNORECASE),
    "database": "postgres://one:1,two:2/orders",
    "secret": "word",
    "address": "::1",
    "since": "2030-01-01T21:00-05:00",
    "size": "1kB",
}


@pytest.fixture
def cluster():
    return MemoryCluster({1: Hooks})


def test_the_field_types_of_pydantic_are_kept(cluster):
    hooks = [Hook(**FIELDS), Hook(url="http://example.org")]
    assert hooks == cluster.client(Hooks).add(hooks)
    restored = cluster.restarted(Hooks, cluster.snapshot(1))
    assert hooks == restored.hooks
    assert [*cluster.nodes[1].raft_content()] == [*restored.raft_content()]


def test_a_dict_becomes_a_model(cluster):
    assert [Hook(**FIELDS)] == cluster.client(Hooks).add([FIELDS])


def test_a_dict_that_the_model_refuses_is_rejected(cluster):
    with pytest.raises(Rejected, match="url"):
        cluster.client(Hooks).add([{"url": "none"}])


def test_a_dict_becomes_a_model_only_if_no_other_option_takes_it(cluster):
    assert "Link" == cluster.client(Hooks).kind_of({"url": "http://example.org"})


def test_a_client_catches_the_validation_error_of_a_command(cluster):
    with pytest.raises(pydantic.ValidationError, match="valid URL") as caught:
        cluster.client(Hooks).parse("none")
    assert "valid URL" in caught.value.json()
    assert str(caught.value) == str(pickle.loads(pickle.dumps(caught.value)))


def test_a_pattern_outside_a_model_is_refused_at_the_definition():
    with pytest.raises(TypeError, match="Pattern cannot be kept"):
        type("Rules", (Replicated,), {"__annotations__": {"rules": list[re.Pattern]}})()
