"""The writing of an iterable of any size, in batches that the members accept.

Members do not publish their limits. Batches therefore begin within the default limits, and shrink
whenever one is refused.

Invariant: one batch is written at a time, so the stored items are always the first ones.
"""

import contextlib
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from typing import Any

from ._client import is_refusal
from .errors import QuorateError, Refused, Timeout, Unavailable

#: The size of a batch. Even in base64, it is below the default ``--max-request-bytes``.
_BYTES_MAX = 700_000
#: The estimated size of an item's framing. Without it, empty items would have no size to halve.
_FRAMING_BYTES = 8

#: The items of a call. Only the classes for asyncio can wait for an asynchronous iterable.
type Source[T] = Iterable[T] | AsyncIterable[T]


class Loader[T, Encoded]:
    """The state of one call with ``atomic=False``."""

    def __init__(
        self,
        encode: Callable[[T], Encoded],
        size_of: Callable[[Encoded], int],
        write: Callable[[list[Encoded]], Awaitable[object]],
        count_max: int,
    ) -> None:
        self._encode = encode
        self._size_of: Callable[[Encoded], int] = lambda item: size_of(item) + _FRAMING_BYTES
        self._write = write
        self._count_max = count_max
        self._bytes_max = _BYTES_MAX

        self._pending: list[Encoded] = []
        self._pending_bytes = 0
        self._stored = 0
        #: The number of items in a write whose outcome is not known.
        self._in_doubt = 0

    async def load(self, items: Source[T]) -> int:
        """Writes all items, and returns their number. An exception says how many were stored."""
        try:
            await self._consume(items)
        except BaseException as error:
            self._report_progress(error)
            raise
        return self._stored

    async def _consume(self, items: Source[T]) -> None:
        is_async = isinstance(items, AsyncIterable)
        iterator: Any = aiter(items) if isinstance(items, AsyncIterable) else iter(items)
        while True:
            try:
                has_more = await self._fill_async(iterator) if is_async else self._fill(iterator)
            except Exception:
                # An iterator cannot repeat the items before the bad one, so they must not be lost.
                await self._drain()
                raise

            if not has_more:
                return await self._drain()
            while self._is_full():
                await self._write_batch()

    def _fill(self, items: Iterable[T]) -> bool:
        """Reads items until a batch is full. Returns ``False`` at their end."""
        return any(map(self._add, items))

    async def _fill_async(self, items: AsyncIterable[T]) -> bool:
        async for item in items:
            if self._add(item):
                return True
        return False

    def _add(self, item: T) -> bool:
        """Adds an item, and returns whether a batch is full."""
        encoded = self._encode(item)
        self._pending.append(encoded)
        self._pending_bytes += self._size_of(encoded)
        return self._is_full()

    def _is_full(self) -> bool:
        return len(self._pending) >= self._count_max or self._pending_bytes > self._bytes_max

    async def _drain(self) -> None:
        while self._pending:
            await self._write_batch()

    async def _write_batch(self) -> None:
        """Writes the first pending items, or lowers a limit."""
        batch = self._next_batch()
        size = sum(map(self._size_of, batch))

        self._in_doubt = len(batch)
        try:
            await self._write(batch)
        except QuorateError as error:
            if not _has_changed_nothing(error):
                raise
            self._in_doubt = 0
            if len(batch) == 1 or not may_fit_in_parts(error):
                raise

            if isinstance(error, Refused) and error.status == 413:
                self._bytes_max = size // 2
            else:
                self._count_max = len(batch) // 2
            return

        self._in_doubt = 0
        self._stored += len(batch)
        self._pending_bytes -= size
        del self._pending[: len(batch)]

    def _next_batch(self) -> list[Encoded]:
        batch = self._pending[: self._count_max]
        size = 0
        for count, item in enumerate(batch):
            size += self._size_of(item)
            if size > self._bytes_max:
                # A larger item goes alone, because the members' limit may have been raised.
                return batch[: max(count, 1)]
        return batch

    def _report_progress(self, error: BaseException) -> None:
        progress = f"the call has stored {self._stored} of its items, counted from the first"
        if self._in_doubt:
            progress += f", and perhaps the next {self._in_doubt}"

        # The exception keeps its type, so that the caller's handlers still match.
        with contextlib.suppress(AttributeError):
            error.stored = self._stored  # type: ignore[attr-defined]
        if isinstance(error, QuorateError):
            error.args = (f"{progress}; then it failed: {error}",)
        else:
            error.add_note(progress)


def may_fit_in_parts(error: QuorateError) -> bool:
    """Returns whether a request may have been refused for its size or its number of items."""
    return isinstance(error, Refused) and error.status in (400, 413)


def _has_changed_nothing(error: QuorateError) -> bool:
    if isinstance(error, Timeout):
        return not error.maybe_applied
    return is_refusal(error) or isinstance(error, Unavailable)
