"""The threads of a round, and their three ways to the cluster: raftctl, the client for keys, and plain HTTP."""

from __future__ import annotations

import asyncio
import base64
import inspect
import math
import random
import threading
import time
import traceback
import uuid
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import closing

import httpx

from raft_engine.errors import ForwardToLeader, OutcomeUnknown, Overloaded
from raftctl.errors import ExitCode
from raftctl.keys import AsyncKeys, Keys
from tests.acceptance.cluster import Json, Running
from tests.campaigns.coordination.deployment import WITH_TOKEN, Deployment
from tests.campaigns.coordination.history import DATA, History, Items, Reading, Selection
from tests.polling import DEADLINE_S

NOT_DONE = (ForwardToLeader, Overloaded)
OUTAGES = (*NOT_DONE, OutcomeUnknown)
"""The only errors with which the client for keys may report an outage."""
_TIMEOUT_S = 2
_ASK_ANOTHER = {421, 502, 503, 504}
_NO_OUTAGE = {ExitCode.BUG, ExitCode.USAGE, ExitCode.CONFIG, ExitCode.AUTH}


class EndedError(Exception):
    """The round is over."""


class OtherClusterError(Exception):
    """The cluster has been replaced, so the outcome of a request remains unknown."""


class Actor:
    """A thread that repeats `act` until it is told to end."""

    def __init__(self, name: str, cluster: Deployment, history: History, seed: int, route: int = WITH_TOKEN) -> None:
        self.route = route
        self.name = name
        self.cluster = cluster
        self.history = history
        self.dice = random.Random(f"{seed} {name}")
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def act(self) -> None:
        """Do one piece of work."""

    @property
    def is_ending(self) -> bool:
        return self._ending.is_set()

    def start(self) -> None:
        self._thread.start()

    def end(self) -> None:
        self._ending.set()

    def join(self) -> None:
        if self._thread.is_alive():
            self._thread.join(DEADLINE_S)

    def pause(self, seconds: float) -> None:
        if self._ending.wait(seconds):
            raise EndedError

    def _run(self) -> None:
        try:
            while not self.is_ending:
                self.act()
        except Exception:
            if not self.is_ending:  # the end kills commands and closes clients
                self.history.errors.append(f"{self.name}: {traceback.format_exc()}")


class RaftctlActor(Actor):
    """An actor that runs one raftctl after the other."""

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self.running: Running | None = None
        self._starting = threading.Lock()

    def launch(self, *words: str) -> Running:
        with self._starting:
            self.pause(0)
            self.running = self.cluster.start_application(self.route, *words)
            return self.running

    def outcome(self, already_read: str = "") -> str:
        """Wait for the end of raftctl, and return its standard error. Only an outage or a conflict may fail it."""
        errors = already_read + self.running.communicate()[1]
        report = f"raftctl exits with {self.running.returncode}: {errors}"
        with (self.cluster.directory / "commands.log").open("a", encoding="utf-8") as log:
            log.write(f"{time.monotonic():.3f} {self.name}: {report}\n")
        is_unexpected = self.running.returncode in _NO_OUTAGE or "Traceback" in errors
        assert not is_unexpected, report
        return errors

    def end(self) -> None:
        with self._starting:
            super().end()
            if self.running is not None:
                self.running.kill()


class LibraryActor(Actor):
    """An actor that keeps one client for keys for the whole round. An `AsyncKeys` has an event loop of its own."""

    def __init__(self, *arguments, form: type[Keys | AsyncKeys], **options) -> None:
        super().__init__(*arguments, **options)
        self.keys = form(self.cluster.url(self.route), ca_file=self.cluster.ca, token_file=self.cluster.secrets / "token")
        self.is_async = form is AsyncKeys
        self._runner = asyncio.Runner()

    def result(self, returned):
        """Return the result of a call of either form."""
        return self._runner.run(self._unless_ended(returned)) if inspect.isawaitable(returned) else returned

    def inside(self, context, work: Callable[[object], Generator[float]]) -> None:
        """Run `work` in a `with` or `async with` block. It gets the value of the context, and yields its pauses."""

        async def awaited() -> None:
            async with context as value:
                with closing(work(value)) as pauses:
                    for seconds in pauses:
                        await asyncio.sleep(seconds)

        if self.is_async:
            self.result(awaited())
            return
        with context as value, closing(work(value)) as pauses:
            for seconds in pauses:
                self.pause(seconds)

    def end(self) -> None:
        super().end()
        if not self.is_async:
            self.keys.close()

    async def _unless_ended(self, call: Awaitable):
        task = asyncio.ensure_future(call)
        while not task.done() and not self.is_ending:
            await asyncio.wait([task], timeout=0.2)
        if task.cancel():
            await asyncio.gather(task, return_exceptions=True)
            raise EndedError
        return task.result()

    def _run(self) -> None:
        with closing(self._runner):
            super()._run()
            if self.is_async:
                self._runner.run(self.keys.close())


class HttpActor(Actor):
    """An actor for the requests that the client for keys never sends.

    With `nodes`, it goes straight to one of them as the administrator, and moves on when that node cannot serve.
    """

    def __init__(self, *arguments, nodes: Sequence[int] = ()) -> None:
        super().__init__(*arguments)
        self.urls = [self.cluster[node].url for node in nodes] or [self.cluster.url(self.route)]
        self._token = self.cluster.directory / "alice.token" if nodes else self.cluster.secrets / "token"
        self.cluster_id = ""
        """The cluster that writes are meant for. Reads name none, so that a watcher must be told of a restore by a gap."""
        self._at = self.dice.randrange(len(self.urls))
        self._client = httpx.Client(timeout=2 * _TIMEOUT_S, trust_env=False, verify=self.cluster.tls)

    def join(self) -> None:
        super().join()
        self._client.close()

    def move_on(self) -> None:
        self._at = (self._at + 1) % len(self.urls)

    def attempt(self, method: str, path: str, *statuses: int, query: Json, **options) -> httpx.Response | None:
        """Send a request once. Return the reply, which has status 200 or one of `statuses`, or None if the node failed."""
        if self.dice.random() < 0.1:
            self.move_on()
        token = self._token.read_text()
        self._client.headers["authorization"] = f"Bearer {token.strip()}"
        try:
            params = query | {"timeout": f"{_TIMEOUT_S}s"}
            reply = self._client.request(method, self.urls[self._at] + path, params=params, **options)
        except httpx.TransportError:
            reply = None
        if reply is not None and reply.status_code in {200, *statuses}:
            return reply
        if reply is not None and reply.status_code not in _ASK_ANOTHER and token == self._token.read_text():
            if reply.json()["code"] == "other_cluster":
                self.cluster_id = ""
                raise OtherClusterError
            raise AssertionError(f"{method} {reply.url}: {reply.status_code} {reply.text}")
        self.move_on()
        self.pause(0.1)
        return None

    def read(self, path: str, *statuses: int, **query: object) -> httpx.Response:
        while (reply := self.attempt("GET", path, *statuses, query=query)) is None:
            pass
        return reply

    def attempt_write(self, method: str, path: str, headers: Json, ttl_s: float = math.inf, **body) -> httpx.Response | None:
        self.cluster_id = self.cluster_id or self.read("/v1/changes", prefix=DATA).headers["x-raft-cluster"]
        query = {} if ttl_s == math.inf else {"ttl": f"{ttl_s * 1000:.0f}ms"}
        return self.attempt(method, path, 412, query=query, headers=headers | {"x-raft-cluster": self.cluster_id}, **body)

    def write(self, *arguments, **options) -> httpx.Response:
        """Repeat a write until it is applied or refused."""
        while (reply := self.attempt_write(*arguments, **options)) is None:
            pass
        return reply

    def revision(self) -> int:
        return self.read("/v1/changes").json()["upto_revision"]

    def items(self, selection: Selection) -> Items:
        found: Items = {}
        following = {}
        while True:
            page = self.read("/v1/kv", prefix=selection.start, **following).json()
            found |= {one["key"]: (value_of(one), one["revision"]) for one in page["items"] if selection.has(one["key"])}
            if page["next"] is None:
                return {key: item for key, item in found.items() if not key.startswith("raftctl/ttl")}
            following = {"after": page["next"]}

    def reading(self) -> Reading:
        begun_at, earliest = time.monotonic(), self.revision()
        items = self.items(Selection(""))
        return Reading(begun_at, earliest, self.revision(), items)


def value_of(item: Json) -> str | None:
    return None if item.get("op") == "delete" else base64.b64decode(item["value_base64"]).decode()


def once() -> dict[str, str]:
    """Return the header with which a write takes effect only once."""
    return {"idempotency-key": uuid.uuid4().hex}
