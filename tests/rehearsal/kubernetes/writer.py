"""Controls the pod `writer`, which keeps writing from one event to the next."""

from __future__ import annotations

import json
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.rehearsal.kubernetes.writer_pod import RECORDS, REST
from tests.rehearsal.shell import Shell

HERE: Final = Path(__file__).parent
CODE: Final = (HERE / "writer_pod.py", HERE.parent / "store.py", HERE.parent / "programs.py")


@dataclass(frozen=True)
class Report:
    writes: int
    longest_pause_s: float
    """The longest time that a write took with its retries."""
    problems: list[str]


class Writer:
    def __init__(self, operator: Shell) -> None:
        self._operator = operator
        self._first = 0
        """The first write that `report` counts."""

    def start(self, *hosts: str, ca: str, token: str) -> None:
        """Start a new writer, which tries `hosts` in turn. `ca` and `token` are files of the operator."""
        self.stop()
        self._operator.type("mkdir -p .writer/code")
        for file in CODE:
            shutil.copy(file, self._operator.home / ".writer/code")
        shutil.copy(HERE / "writer.yaml", self._operator.home / ".writer")
        entries = f"--from-file=ca.crt={ca} --from-file=token={token} --from-literal=hosts='{' '.join(hosts)}'"
        self._operator.type(f"kubectl create secret generic writer {entries}")
        self._operator.type("kubectl create configmap writer --from-file=.writer/code")
        self._operator.type(
            "kubectl create -f .writer/writer.yaml && kubectl wait --for=condition=Ready pod/writer --timeout=4m"
        )
        self.wait_for_progress()

    def stop(self) -> None:
        """End the writer, and forget its writes."""
        self._operator.type("kubectl delete --ignore-not-found pod/writer configmap/writer secret/writer")
        self._first = 0

    def exists(self) -> bool:
        return bool(self._operator.type("kubectl get pod writer --ignore-not-found -o name"))

    @contextmanager
    def resting(self) -> Iterator[None]:
        """Let the writer finish its present write, and send no other meanwhile."""
        self._in_pod(f"touch {REST} && flock {RECORDS} true")
        try:
            yield
        finally:
            self._in_pod(f"rm {REST}")

    def change_credentials(self, *, ca: str, token: str) -> None:
        """Give a resting writer other credentials. It keeps its records."""
        secret = f"kubectl create secret generic writer --from-file=ca.crt={ca} --from-file=token={token}"
        self._operator.type(f"{secret} --dry-run=client -o json | kubectl patch secret writer --patch-file=/dev/stdin")
        self._operator.type(f"until kubectl exec writer -- cat /secret/token | cmp -s - {token}; do sleep 2; done")

    def wait_for_progress(self) -> None:
        """Wait until the writer has finished its present write, and one more."""
        count = f"$(wc -l <{RECORDS})"
        self._in_pod(f"touch {RECORDS}; goal=$(({count} + 2)); until [ {count} -ge $goal ]; do sleep 0.3; done")

    def begin_report(self) -> None:
        self._first = int(self._in_pod(f"wc -l <{RECORDS}"))

    def report(self) -> Report:
        """Return the writes since `begin_report`. A missing write is a problem, however old it is."""
        return Report(**json.loads(self._in_pod(f"python /code/writer_pod.py report {self._first}")))

    def _in_pod(self, script: str) -> str:
        return self._operator.type(f"kubectl exec writer -- sh -c {shlex.quote(script)}")
