"""Support for tests in an event loop."""

import asyncio
import functools
import time
from typing import Any, Callable, Coroutine

import pytest
from members import TIMEOUT


def in_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Runs a test in an event loop, with a time limit."""

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        asyncio.run(asyncio.wait_for(test(**fixtures), 2 * TIMEOUT))

    return run


async def until(condition: Callable[[], object]) -> None:
    """Polls until the condition holds."""
    end = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < end, "timed out waiting for the condition"
        await asyncio.sleep(0.002)


async def cancel(task: asyncio.Future[Any]) -> None:
    assert task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
