"""Runs `raftctl token` on the secret of the nodes. It runs in the raftctl pod, so no key leaves Kubernetes.

    kubectl -n NAMESPACE create token raft-tokens |
        kubectl -n NAMESPACE exec -i deploy/raftctl -- python /scripts/tokens.py create write shop

Standard input is the token of the account that may change the secret. A new token is printed as the manifest of a secret,
and only after the nodes' secret has its hash. So a killed script leaves at most the hash of a token that is lost.
"""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from release import Kubernetes


def run(kubernetes: Kubernetes, name: str, arguments: list[str]) -> str:
    """Change the secret `name`, and return the text for standard output. Start again if another program changed it first."""
    while True:
        secret = kubernetes.get("secrets", name)
        if secret is None:
            sys.exit(f'error: the secret {name} is missing; follow "Replace lost secrets" in docs/kubernetes.md')
        tokens, output = _run_on_copy(secret["data"], name, arguments)
        if tokens == secret["data"]["tokens"]:
            return output
        if kubernetes.change_secret(secret, {"tokens": tokens}):
            print(f"The secret {name} has changed. The nodes typically load it within two minutes.", file=sys.stderr)
            return output


def _run_on_copy(data: dict[str, str], name: str, arguments: list[str]) -> tuple[str, str]:
    """Return the new tokens file in base64, and the text for standard output."""
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory, "certs")
        folder.mkdir(0o700)
        for key in ("ca.crt", "tokens"):
            (folder / key).write_bytes(base64.b64decode(data[key]))
        command = ["raftctl", "--quiet", "token", *arguments]
        done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=False)
        if done.returncode:
            sys.exit(done.returncode)
        created = next(Path(directory).glob("*.token"), None)
        output = _manifest(name, created, data["ca.crt"]) if created else done.stdout
        return base64.b64encode((folder / "tokens").read_bytes()).decode(), output


def _manifest(name: str, token: Path, authority: str) -> str:
    owner = re.sub(r"[^a-z0-9]+", "-", token.stem.lower()).strip("-")
    data = {"ca.crt": authority, "token": base64.b64encode(token.read_bytes().strip()).decode()}
    return (
        json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"{name}-token-{owner}"}, "data": data})
        + "\n"
    )


if __name__ == "__main__":
    account = "" if sys.stdin.isatty() else sys.stdin.read().strip()
    if not account:
        sys.exit('error: standard input has no token of Kubernetes; see "Give an application a token" in docs/kubernetes.md')
    sys.stdout.write(run(Kubernetes(account), os.environ["NODE_SECRET"], sys.argv[1:]))
