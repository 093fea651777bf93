"""A web server that follows a flag, and lists its peers. Usage: web.py NAME"""

import contextlib
import json
import sys
from collections.abc import Iterator
from wsgiref.simple_server import WSGIServer, make_server
from wsgiref.types import StartResponse, WSGIEnvironment

from quorate import DistDict

flags = DistDict(prefix="flags/", codec="json")
servers = DistDict(prefix="servers/")


@contextlib.contextmanager
def web_server(name: str) -> Iterator[WSGIServer]:
    with flags.mirror() as local_flags, servers.mirror() as peers:

        def app(_: WSGIEnvironment, respond: StartResponse) -> list[bytes]:
            # A mirror is read from memory, so the page also works during an outage.
            greeting = "Ahoy" if local_flags.get("pirates") is True else "Hello"
            respond("200 OK", [("Content-Type", "application/json")])
            return [json.dumps({"greeting": greeting, "servers": peers.copy()}).encode()]

        with make_server("127.0.0.1", 0, app) as server:
            address = f"127.0.0.1:{server.server_port}"
            with servers.register(name, address, ttl=10):
                yield server


if __name__ == "__main__":
    with web_server(sys.argv[1]) as server:
        server.serve_forever()
