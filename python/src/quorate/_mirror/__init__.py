"""A local copy of a dictionary that stays current."""

from collections.abc import Callable
lazy import inspect

from .. import _fork
from .._local import Local
from .._runtime.blocking import run
from .core import Listener, MirrorCore, check_on_change
from .values import Reads, Values


class Mirror[V](Local, Reads[V]):
    """A read-only copy of a dictionary, which a thread keeps current. Reads send no request.

    >>> with d.mirror() as flags:  # doctest: +SKIP
    ...     flags.get("colour", "blue")
    'green'

    Each lookup and each iteration sees whole revisions, but may lag behind the cluster. During an
    outage and after :meth:`close`, the mirror keeps its values, and :attr:`confirmed_at` tells
    their age. Reading a value that the codec cannot decode raises :class:`CodecError`.

    This class is thread-safe. In a forked child process, it continues with a thread of its own.
    If a server forks in C, as uWSGI does, that thread starts at the child's first read or request.
    It loads the keys again, and the reads wait up to two seconds for that.

    After a compaction or a restore, the mirror loads all keys again. After a loss of access, it
    logs an error, keeps its values, and keeps trying. All readers share the decoded values, so do
    not modify them.
    """

    def __init__(self, core: MirrorCore[V]) -> None:
        self._core = core
        _fork.resume_in_children(core)

    def __repr__(self) -> str:
        return f"<Mirror {self._core.prefix!r} at revision {self.revision}>"

    def __enter__(self) -> Mirror[V]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops following the cluster, and waits for a running ``on_change``."""
        run(self._core.close())

    @property
    def _values(self) -> Values[V]:
        core = self._core
        if core.process is not _fork.current():
            run(core.catch_up())
        return core.values


def blocking_listener(on_change: Callable[[set[str]], object] | None) -> Listener | None:
    """Returns the listener that calls ``on_change`` in the mirror's thread."""
    check_on_change(on_change)
    if on_change is None:
        return None
    if inspect.iscoroutinefunction(on_change):
        raise TypeError("'on_change' must be a plain def; for an async def, use quorate.aio")

    async def listen(keys: set[str]) -> None:
        on_change(keys)

    return listen
