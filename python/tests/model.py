"""A model of a member with one topic. A test can delay or replace its replies."""

import asyncio
import base64
import contextlib
import itertools
import threading
import time
from typing import Any, Dict, Iterator, List, Set, Tuple

from aiohttp import web

Body = Dict[str, Any]


class Model:
    """The member, which runs in its own thread."""

    def __init__(self) -> None:
        #: The waiting messages by their ids.
        self.waiting: Dict[int, bytes] = {}
        self.running: Dict[int, Tuple[int, bytes]] = {}
        self.heard: List[Tuple[str, Body]] = []
        #: The routes whose requests are applied, but not answered yet.
        self.held: Set[str] = set()
        #: The routes that fail, with their status and error.
        self.failing: Dict[str, Tuple[int, str]] = {}
        #: The count that each delivery reports.
        self.delivery_count = 1
        #: False for a member that cannot acknowledge and take in one request.
        self.can_combine = True
        self.polls = 0
        self.endpoint = ""
        self._numbers = itertools.count(1)
        self._replies: Dict[str, Body] = {}

    def add(self, *messages: bytes) -> None:
        self.waiting.update({next(self._numbers): data for data in messages})

    def bodies(self, route: str) -> List[Body]:
        return [body for heard, body in list(self.heard) if heard == route]

    def acknowledged(self) -> List[int]:
        """Returns the deliveries of all acknowledgements, including those in takes."""
        lists = [body["deliveries"] for body in self.bodies("POST /ack")]
        lists += [body.get("ack", []) for body in self.bodies("POST /take")]
        return [number for numbers in lists for number in numbers]

    async def handle(self, request: web.BaseRequest) -> web.Response:
        route = f"{request.method} {request.path}"
        body = await request.json() if request.can_read_body else {}
        self.heard.append((route, body))
        if failure := self.failing.get(route):
            return web.json_response({"error": failure[1]}, status=failure[0])

        if "ack" in body and route == "POST /take" and not self.can_combine:
            return web.json_response({"error": "unknown field `ack`"}, status=400)

        if route == "POST /take":
            client, number, *_ = request.headers["quorate-request"].split("-")
            reply = await self._take(f"{client}-{number}", body)
        elif route == "POST /wait":
            await self._wait(body)
            reply = {"ready": bool(self.waiting)}
        else:
            reply = self._apply(route, body)

        # A test holds a take for its messages. An empty one would keep the next from beginning.
        while route in self.held and reply.get("messages") != []:
            await asyncio.sleep(0.002)
        return web.json_response(reply)

    def _apply(self, route: str, body: Body) -> Body:
        if route == "PUT /messages":
            self.add(*map(base64.b64decode, body["messages"]))
            return {"ids": list(self.waiting)[-len(body["messages"]) :]}
        if route == "POST /extend":
            return {"unknown": list(set(body["deliveries"]) - set(self.running))}
        if route == "POST /txn":
            # The model has no keys, so each condition fails.
            if body["if"]:
                return {"succeeded": False}
            del self.running[body["ack"][0]["delivery"]]
            return {"succeeded": True, "revision": 2, "results": []}

        if route in ("POST /ack", "POST /nack"):
            for number in body["deliveries"]:
                taken = self.running.pop(number, None)
                if taken and route == "POST /nack" and not body["delay_ms"]:
                    self.waiting[taken[0]] = taken[1]
        return {"role": "Leader", "term": 1}

    async def _wait(self, body: Body) -> None:
        end = time.monotonic() + body.get("wait_ms", 0) / 1000
        self.polls += 1
        try:
            while not self.waiting and time.monotonic() < end:
                await asyncio.sleep(0.002 if self.polls < 10 else 0.2)
        finally:
            self.polls -= 1

    async def _take(self, ticket: str, body: Body) -> Body:
        if ticket not in self._replies:
            await self._wait(body)

        if ticket not in self._replies:
            unknown = [number for number in body.get("ack", []) if not self.running.pop(number, 0)]
            ids = sorted(self.waiting)[: body["max"]]
            messages = [self._deliver(id_, body) for id_ in ids]
            self._replies[ticket] = {"messages": messages, "unknown": unknown}
        return self._replies[ticket]

    def _deliver(self, id_: int, body: Body) -> Body:
        data = self.waiting.pop(id_)
        fields = {"id": id_, "message": base64.b64encode(data).decode(), "sent_at": 1}
        if "ack_within_ms" not in body:
            return fields

        number = next(self._numbers)
        self.running[number] = id_, data
        fields["delivery_count"] = self.delivery_count
        return {**fields, "delivery": number, "run_exclusively": data == b"suspect"}


@contextlib.contextmanager
def serving() -> Iterator[Model]:
    model = Model()
    loop = asyncio.new_event_loop()

    async def start() -> web.ServerRunner:
        server = web.Server(model.handle, handler_cancellation=True)
        runner = web.ServerRunner(server, shutdown_timeout=0.01)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, backlog=2048).start()
        return runner

    runner = loop.run_until_complete(start())
    model.endpoint = f"127.0.0.1:{runner.addresses[0][1]}"
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield model
    finally:
        asyncio.run_coroutine_threadsafe(runner.cleanup(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
