"""A web service that counts its requests under a lock. Each reply lists the signals that its thread has blocked."""

import json
import os
import signal

from raftctl.keys import AsyncKeys, Check, Keys, Put

SETTINGS = json.loads(os.environ["KEY_WORKERS"])
keys = Keys(**SETTINGS)
fresh_keys = Keys(**SETTINGS)
async_keys = AsyncKeys(**SETTINGS)
keys.get("settings")  # with --preload, this loads TLS and connects before the fork, and before gevent patches


def increment(path, item, lock):
    return [Check(f"lock{path}", lock.token), Put(f"count{path}", str(int(item.value) + 1 if item else 1))]


def blocked_signals():
    return json.dumps(sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ()))).encode()


def wsgi(request, start):
    path = request["PATH_INFO"]
    with keys.lock(f"lock{path}", ttl_s=600) as lock:
        keys.batch(increment(path, keys.get(f"count{path}"), lock))
    fresh_keys.put("last", path)
    start("200 OK", [])
    return [blocked_signals()]


async def asgi(scope, _receive, send):
    path = scope["path"]
    async with async_keys.lock(f"lock{path}", ttl_s=600) as lock:
        await async_keys.batch(increment(path, await async_keys.get(f"count{path}"), lock))
    await async_keys.put("last", path)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": blocked_signals()})
