"""Support for running one test with the blocking classes, and with those for asyncio."""

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterable, Iterable

import pytest
from members import TIMEOUT

import quorate
from quorate import aio


class Flavour:
    """Creates handles of one kind, and completes their calls."""

    def __init__(self, module, runner, closing):
        self.module = module
        self._runner = runner
        self._closing = closing

    def __call__(self, result):
        """Returns the result of a call. A listing becomes a list."""
        if inspect.isawaitable(result):
            return self._runner.run(result)
        if isinstance(result, AsyncIterable):
            return self._runner.run(_collect(result))
        is_listing = isinstance(result, Iterable) and not isinstance(result, (str, bytes, dict))
        return list(result) if is_listing else result

    def dict(self, endpoints, **options):
        return self.owning(self.module.DistDict(endpoints, timeout=TIMEOUT, **options))

    def queue(self, endpoints, topic, **options):
        return self.owning(self.module.Queue(endpoints, topic, timeout=TIMEOUT, **options))

    def owning(self, handle):
        """Returns a handle, which is closed at the end of the test."""
        self._closing.callback(lambda: self(handle.close()))
        return handle


async def _collect(items):
    return [item async for item in items]


@pytest.fixture(params=[quorate, aio], ids=["blocking", "asyncio"], name="call")
def flavour(request):
    with asyncio.Runner() as runner, contextlib.ExitStack() as closing:
        yield Flavour(request.param, runner, closing)
