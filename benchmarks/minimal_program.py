"""A minimal Typer program that makes one request with httpx: the peer of `raftctl status`.

Like raftctl, it loads no CA certificates for http, and none of the libraries that httpx imports only because
they are installed.
"""

import sys

sys.modules.update(dict.fromkeys(("httpx._main", "anyio", "trio")))

import httpx
import typer


def main(url: str) -> None:
    print(httpx.get(url, verify=False, trust_env=False).raise_for_status().text)


if __name__ == "__main__":
    typer.run(main)
