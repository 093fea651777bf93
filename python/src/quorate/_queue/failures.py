"""The rules by which a worker decides that a job has failed, and when it runs again."""

import random
from typing import Any

from ..errors import PermanentFailure
from .messages import Delivery, describe
from .topic import LOG, Nack

#: The delivery from which a job that ignores a failed transaction is dead, so that it cannot
#: repeat for ever.
_IGNORED_DELIVERIES_MAX = 5


def backoff_seconds(count: int, first: float, longest: float) -> float:
    """Returns the delay after a job's failure number ``count``."""
    # The exponent is limited, because a float would overflow.
    doubled = first * 2.0 ** min(count - 1, 64)
    return min(doubled, longest) * random.uniform(0.5, 1.0)


class Failures:
    """The rules of one worker. ``backoff`` is the first delay and the longest one."""

    def __init__(self, backoff: tuple[float, float]) -> None:
        self._backoff = backoff

    def of(self, job: Delivery[Any], error: BaseException | None) -> Nack | None:
        """Logs and returns the failure of a handler that has ended. A success has none."""
        if error is not None:
            is_permanent = isinstance(error, PermanentFailure)
            return self.fail(job, describe(error), error, is_permanent)

        failure = job._progress.transaction_failure
        if failure is None or job._progress.is_settled:
            return None

        # The fix comes first, because the cluster keeps only the beginning of a long text.
        text = (
            "the job ignored a failed transaction; check its result and try again, or acknowledge "
            f"the job yourself if that means it is already done: {failure.text}"
        )
        is_permanent = failure.is_definite and job.count >= _IGNORED_DELIVERIES_MAX
        return self.fail(job, text, is_permanent=is_permanent)

    def fail(
        self,
        job: Delivery[Any],
        text: str,
        error: BaseException | None = None,
        is_permanent: bool = False,
    ) -> Nack:
        """Logs a failure, and returns its report."""
        line = "job %d of %r failed in delivery %d: %s"
        LOG.error(line, job.id, job.topic, job.count, text, exc_info=error)
        if is_permanent:
            return Nack(error=text, is_permanent=True)
        return Nack(backoff_seconds(job.count, *self._backoff), text)
