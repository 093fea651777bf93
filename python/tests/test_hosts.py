"""One program gives the right answers in each of the hosts that people run Python in."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from members import TIMEOUT, free_ports, wait_for

USERS = range(24)

_GUNICORN = "-m gunicorn shop:wsgi --preload --workers=2 --bind=127.0.0.1:{port} --timeout=0"
_GUNICORN += " --no-control-socket"
_UVICORN = "-m uvicorn shop:asgi --workers=2 --port={port} --lifespan=on"
#: uWSGI loads the program once, and then forks in C, so that Python's hooks do not run.
_UWSGI = "--master --processes=2 --threads=2 --http-socket=127.0.0.1:{port} --module=shop:wsgi"

#: The arguments of Python for each host.
HOSTS = {
    "gunicorn-sync": _GUNICORN,
    "gunicorn-threads": f"{_GUNICORN} --threads=4",
    "gunicorn-gevent": f"{_GUNICORN} --worker-class=gevent",
    "uwsgi": f"{Path(sys.executable).with_name('uwsgi')} {_UWSGI} --virtualenv={sys.prefix}",
    "uvicorn-asyncio": f"{_UVICORN} --loop=asyncio",
    "uvicorn-uvloop": f"{_UVICORN} --loop=uvloop",
    "pool-fork": "shop.py fork {port}",
    "pool-forkserver": "shop.py forkserver {port}",
    "pool-spawn": "shop.py spawn {port}",
}


@contextlib.contextmanager
def running(host, members, prefix):
    """Starts a host, and yields its port once it listens."""
    (port,) = free_ports(1)
    command = [sys.executable, *HOSTS[host].format(port=port).split()]
    env = {
        **os.environ,
        "QUORATE_ENDPOINTS": ",".join(members.endpoints),
        "SHOP_PREFIX": prefix,
        "SHOP_LOOP": host.partition("-")[2],
    }

    def is_listening():
        assert server.poll() is None, "the host has ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    folder = Path(__file__).with_name("hosts")
    with subprocess.Popen(command, cwd=folder, env=env, start_new_session=True) as server:
        try:
            wait_for(is_listening)
            yield port
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def visit_all(port):
    def visit(user):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, TIMEOUT)) as link:
            link.request("GET", f"/{user}")
            response = link.getresponse()
            assert response.status == 200
            return json.load(response)

    with ThreadPoolExecutor(4) as threads:
        return list(threads.map(visit, USERS))


@pytest.mark.parametrize("host", HOSTS)
def test_each_answer_is_right(members, d, prefix, host):
    d.update({f"users/{user}": f"user {user}" for user in USERS})
    d["flags/colour"] = "blue"
    visits = []

    def all_have_colour(colour):
        answers = visit_all(port)
        visits.extend(answers)
        assert [answer["name"] for answer in answers] == [f"user {user}" for user in USERS]
        return {answer["colour"] for answer in answers} == {colour}

    with running(host, members, prefix) as port:
        assert all_have_colour("blue")
        d["flags/colour"] = "red"
        wait_for(lambda: all_have_colour("red"))

    assert sorted(visit["number"] for visit in visits) == list(range(1, len(visits) + 1))
    assert len({visit["token"] for visit in visits}) == len(visits)
