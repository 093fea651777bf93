"""The arguments of :meth:`Queue.work`."""

import math
from dataclasses import dataclass
from typing import Protocol

from .._runtime import check_seconds
from .topic import Take

#: The default time limit of a job.
JOB_SECONDS = 30 * 60.0


class Stop(Protocol):
    """A request to stop, such as a :class:`threading.Event` or an :class:`asyncio.Event`."""

    def is_set(self) -> bool: ...


@dataclass(frozen=True)
class Options:
    """The settings of one worker, which are checked before it starts."""

    ack_within: float
    concurrency: int
    backoff: tuple[float, float]
    job_timeout: float | None
    stop: Stop | None
    until_empty: bool

    def __post_init__(self) -> None:
        if not isinstance(self.concurrency, int):
            raise TypeError("'concurrency' must be an integer: the number of jobs at a time")
        if self.concurrency < 1:
            raise ValueError("'concurrency' must be at least 1")

        # A take checks its arguments.
        Take(self.concurrency, self.ack_within)

        usage = "'backoff' must be the first and the longest delay, such as (1, 300)"
        try:
            first, longest = self.backoff
        except TypeError, ValueError:
            raise TypeError(usage) from None
        if not 0 <= check_seconds("backoff", first) <= check_seconds("backoff", longest) < math.inf:
            raise ValueError(usage)

        if self.job_timeout is not None and not check_seconds("job_timeout", self.job_timeout) > 0:
            raise ValueError("'job_timeout' must be a positive number of seconds, or None")
