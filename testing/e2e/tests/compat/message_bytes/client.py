"""Sends or takes messages with the Python package, for `mod.rs`.

Usage: client.py ENDPOINT TOPIC blocking|asyncio send|take CODEC[:BASE64]...

Each value is a real `str`, JSON value or `bytes`. A take prints the bytes of each value in base64.
"""

import asyncio
import base64
import json
import sys

import quorate
import quorate.aio

# These conversions do not use the package, so that its errors cannot cancel.
TO_VALUE = {"text": bytes.decode, "json": json.loads, "bytes": bytes}
TO_BYTES = {
    "text": str.encode,
    "json": lambda value: json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(),
    "bytes": bytes,
}


def with_blocking(endpoint, topic, codec, call):
    with quorate.Queue([endpoint], topic, codec=codec, timeout=60) as queue:
        return call(queue)


def with_asyncio(endpoint, topic, codec, call):
    async def run():
        async with quorate.aio.Queue([endpoint], topic, codec=codec, timeout=60) as queue:
            return await call(queue)

    return asyncio.run(run())


def main(endpoint, topic, interface, action, *samples):
    with_queue = {"blocking": with_blocking, "asyncio": with_asyncio}[interface]

    for sample in samples:
        codec, _, encoded = sample.partition(":")
        if action == "send":
            value = TO_VALUE[codec](base64.b64decode(encoded))
            with_queue(endpoint, topic, codec, lambda queue: queue.put(value))
        else:
            value = with_queue(endpoint, topic, codec, lambda queue: queue.get_nowait())
            print(base64.b64encode(TO_BYTES[codec](value)).decode())


main(*sys.argv[1:])
