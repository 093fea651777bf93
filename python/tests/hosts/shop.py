"""The program of `test_hosts.py`. As real ones do, it uses its handles before its host forks.

A visit reads a user, counts itself under a lock, and reports a flag from a mirror.
"""

import asyncio
import json
import multiprocessing
import os
import sys
from concurrent.futures import ProcessPoolExecutor

from quorate import Cluster, DistDict, Lock, aio

PREFIX = os.environ["SHOP_PREFIX"]

cluster = Cluster(timeout=60)
shop = DistDict(cluster, prefix=PREFIX)
lock = Lock(cluster, f"{PREFIX}lock", ttl=600)
flags = DistDict(cluster, prefix=f"{PREFIX}flags/").mirror()
with lock:
    shop.increment("starts")

async_cluster = aio.Cluster(timeout=60)
async_shop = aio.DistDict(async_cluster, prefix=PREFIX)
async_lock = aio.Lock(async_cluster, f"{PREFIX}lock", ttl=600)
async_flags = aio.DistDict(async_cluster, prefix=f"{PREFIX}flags/").mirror()


def visit(user):
    name = shop[f"users/{user}"]
    number = shop.increment("visits")
    with lock:
        token = lock.token
    return {"name": name, "number": number, "token": token, "colour": flags["colour"]}


async def visit_in_task(user):
    name = await async_shop.get(f"users/{user}")
    number = await async_shop.increment("visits")
    async with async_lock:
        token = async_lock.token
    return {"name": name, "number": number, "token": token, "colour": async_flags["colour"]}


def wsgi(environ, start_response):
    body = json.dumps(visit(environ["PATH_INFO"][1:])).encode()
    start_response("200 OK", [("content-length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        assert type(asyncio.get_running_loop()).__module__.startswith(os.environ["SHOP_LOOP"])
        async with async_cluster, async_flags:
            await send({"type": "lifespan.startup.complete"})
            await receive()
        return await send({"type": "lifespan.shutdown.complete"})

    body = json.dumps(await visit_in_task(scope["path"][1:])).encode()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


def serve_from_pool(start_method, port):
    """Serves each request in a process of a pool."""
    from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = json.dumps(pool.submit(visit, self.path[1:]).result()).encode()
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

    with ProcessPoolExecutor(2, multiprocessing.get_context(start_method)) as pool:
        ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()


if __name__ == "__main__":
    serve_from_pool(*sys.argv[1:])
