"""Support for tests that run against both the blocking classes and those for asyncio."""

import asyncio
import contextlib
import inspect
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from members import TIMEOUT, Members

import quorate
from quorate import aio


class Package:
    """One of the two sets of classes, whose calls a test makes like blocking ones."""

    def __init__(self, module, stack):
        self.module = module
        self._stack = stack
        self._pool = ThreadPoolExecutor(8)
        self._loop = None
        stack.callback(self._pool.shutdown, wait=False)

        if module is aio:
            started = threading.Event()
            thread = threading.Thread(target=asyncio.run, args=(self._serve(started),))
            thread.start()
            started.wait()
            stack.callback(thread.join)
            stack.callback(self._loop.call_soon_threadsafe, self._ended.set)

    async def _serve(self, started):
        self._loop = asyncio.get_running_loop()
        self._ended = asyncio.Event()
        started.set()
        await self._ended.wait()

    def start(self, function, *arguments, **options):
        """Begins a call, and returns its future."""
        if self._loop is None:
            return self._pool.submit(function, *arguments, **options)

        async def call():
            result = function(*arguments, **options)
            return await result if inspect.isawaitable(result) else result

        return asyncio.run_coroutine_threadsafe(call(), self._loop)

    def call(self, function, *arguments, **options):
        """Returns the result of a call."""
        return self.start(function, *arguments, **options).result(TIMEOUT)

    def open(self, function, *arguments, **options):
        """Returns the result of a call, and closes it after the test."""
        return self.closing(self.call(function, *arguments, **options))

    def closing(self, opened):
        """Closes an object after the test."""
        self._stack.callback(self.call, opened.close)
        return opened

    def next(self, iterator):
        """Returns the future of the next item, which is ``"end"`` after the last one."""
        return self.start(next if self._loop is None else anext, iterator, "end")


@pytest.fixture(params=[quorate, aio], ids=["blocking", "asyncio"])
def package(request):
    with contextlib.ExitStack() as stack:
        yield Package(request.param, stack)


@pytest.fixture
def single(program, tmp_path):
    """A cluster of one member, which the test may stop."""
    members = Members(program, tmp_path, count=1)
    try:
        members.start()
        yield members
    finally:
        members.stop()
