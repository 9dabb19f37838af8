"""Services that run under a lock for the whole round, each with a second instance that waits, as the guide's mailer does.

No fault is aimed at them, so they show whether the clients make progress. Each service has a lock of its own, because a
healthy waiter would hide one that is stuck.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress

from raftctl.errors import ExitCode
from raftctl.keys import AsyncKeys, Keys, LockLost
from tests.campaigns.coordination.actors import OUTAGES, Actor, HttpActor, LibraryActor, RaftctlActor
from tests.campaigns.coordination.deployment import WITH_CERTIFICATE
from tests.campaigns.coordination.history import SERVICE_TTL_S, SERVICES, Span, Stop

_SCRIPT = 'trap "echo stops >&2; exit" TERM; sleep 1d & echo "runs $RAFTCTL_LOCK_REVISION" >&2; wait'
_PROMPT_S = 1.0
"""A longer time between two confirmed probes counts as an outage."""


class Instance(Actor):
    """One of the two instances of a service. It starts again whenever it has ended, unless it is off duty.

    Attributes:
        token: The fencing token while the service runs here, and otherwise 0.
        has_started: Whether the instance holds the lock or waits for it.
    """

    token = 0
    has_started = False
    is_off_duty = False

    def __init__(self, key: str, *arguments, **options) -> None:
        super().__init__(f"an instance of {key}", *arguments, **options)
        self.key = key

    def serve(self) -> None:
        """Wait for the lock, and hold it until it is lost or the instance resigns."""

    def act(self) -> None:
        if not self.is_off_duty:
            self.serve()
            self.has_started = False
        self.pause(0.2)

    def resign(self) -> None:
        self.is_off_duty = True

    def note_stop(self) -> None:
        if self.token and not self.is_off_duty and not self.is_ending:
            self.history.stops.append(Stop(self.key, self.token, time.monotonic()))
        self.token = 0


class CommandInstance(Instance, RaftctlActor):
    """Runs a shell script under `raftctl lock`, and resigns as after `systemctl stop`."""

    _terminated = None

    def serve(self) -> None:
        running = self.launch("lock", self.key, "--ttl", f"{SERVICE_TTL_S:g}s", "--", "sh", "-c", _SCRIPT)
        if self.is_off_duty:
            self._terminate()
        said = ""
        for line in running.stderr:
            said += line
            if line.startswith("runs "):
                self.token = int(line.split()[1])
            elif line == "stops\n":
                self.note_stop()
            self.has_started |= bool(self.token) or "; waiting" in line
        self.note_stop()
        self.outcome(said)
        may_end = running is self._terminated or running.returncode == ExitCode.ATTENTION or not self.has_started
        assert may_end, f"a waiter gives up with exit code {running.returncode}: {said}"

    def resign(self) -> None:
        super().resign()
        self._terminate()

    def _terminate(self) -> None:
        self._terminated = running = self.running
        running.terminate()


class LibraryInstance(Instance, LibraryActor):
    """Holds the lock with the client for keys."""

    def serve(self) -> None:
        self.has_started = True
        with suppress(LockLost, *OUTAGES):
            self.inside(self.keys.lock(self.key, ttl_s=SERVICE_TTL_S), self._work)

    def _work(self, lock) -> Iterator[float]:
        self.token = lock.token
        try:
            while lock.is_held and not self.is_off_duty:
                yield 0.1
        finally:
            self.note_stop()


def instances(*arguments) -> list[Instance]:
    """Return both instances of each service. The arguments are those of an actor, after its name."""
    return [
        instance
        for _ in range(2)
        for instance in (
            CommandInstance(f"{SERVICES}token", *arguments),
            CommandInstance(f"{SERVICES}certificate", *arguments, route=WITH_CERTIFICATE),
            LibraryInstance(f"{SERVICES}threads", *arguments, form=Keys),
            LibraryInstance(f"{SERVICES}asyncio", *arguments, form=AsyncKeys),
        )
    ]


class Registrant(LibraryActor):
    """Keeps a key registered for the whole round. The ttl is short, so that some outages delete the key."""

    @property
    def key(self) -> str:
        return f"{SERVICES}registered/{type(self.keys).__name__}"

    def act(self) -> None:
        with suppress(*OUTAGES):
            self.inside(self.keys.register(self.key, "here", ttl_s=5), self._work)

    def _work(self, _registration: object) -> Iterator[float]:
        while True:
            yield 1.0


class Probe(HttpActor):
    """Measures when the cluster has really served, with single writes on the services' route.

    It does not use the client for keys, whose bugs would then excuse themselves.
    """

    _confirmed_at = -_PROMPT_S

    def act(self) -> None:
        if self.attempt("PUT", f"/v1/kv/{SERVICES}probe", query={}) is None:
            self._confirmed_at = -_PROMPT_S
            return
        before, self._confirmed_at = self._confirmed_at, time.monotonic()
        if self._confirmed_at - before < _PROMPT_S:
            served = self.history.served
            if served and served[-1].end == before:
                served[-1] = Span(served[-1].start, self._confirmed_at)
            else:
                served.append(Span(before, self._confirmed_at))
        self.pause(0.1)
