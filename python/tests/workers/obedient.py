"""The Python workers of ``test_misbehaving_jobs.py``, which describes their protocol."""

import asyncio
import contextlib
import ctypes
import os
import signal
import socket
import sys
import threading
from typing import Any, Dict

from quorate import Delivery, DistDict, PermanentFailure, Queue, QuorateError, Send

kind, topic, port, concurrency, ack_within, job_timeout, timeout = sys.argv[1:]
options: Dict[str, Any] = {
    "concurrency": int(concurrency),
    "ack_within": int(ack_within),
    "job_timeout": int(job_timeout),
    "backoff": (0.001, 0.001),
}


def connect(job: Delivery[Any]) -> socket.socket:
    test = socket.create_connection(("127.0.0.1", int(port)))
    test.sendall(f"{job.id} {job.count}\n".encode())
    return test


def act(action: str, test: socket.socket) -> None:
    if action == "fail":
        raise ValueError("no such customer")
    elif action == "give-up":
        raise PermanentFailure("no such customer")
    elif action == "exit":
        sys.exit(0)
    elif action == "block":
        # A call through PyDLL keeps the interpreter's lock.
        test.setblocking(True)
        ctypes.PyDLL(None).read(test.fileno(), ctypes.create_string_buffer(1), 1)
    elif action == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    else:
        assert action == "succeed"


def obey(job: Delivery[Any]) -> None:
    with connect(job) as test:
        action = test.recv(100).decode().strip()
        if action == "hang":
            threading.Event().wait()
        elif action == "transact":
            with contextlib.suppress(QuorateError):
                DistDict().transact(ack=[job], send=[Send("missing", b"")])
        else:
            act(action, test)


async def obey_in_task(job: Delivery[Any]) -> None:
    with connect(job) as test:
        test.setblocking(False)
        action = (await asyncio.get_running_loop().sock_recv(test, 100)).decode().strip()
        if action == "hang":
            await asyncio.Event().wait()
        elif action == "transact":
            with contextlib.suppress(QuorateError):
                await aio.DistDict().transact(ack=[job], send=[Send("missing", b"")])
        else:
            act(action, test)


if kind == "threads":
    Queue(topic, timeout=int(timeout)).work(obey, **options)
else:
    # This import doubles the time of a start.
    from quorate import aio

    asyncio.run(aio.Queue(topic, timeout=int(timeout)).work(obey_in_task, **options))
