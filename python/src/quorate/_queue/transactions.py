"""The record of each job's last transaction, from which its worker decides the job's fate.

A handler may ignore the result of ``transact``, or catch its exception. Its worker must not
acknowledge the job then, because the job's result is missing.

Invariant: from the call of ``transact`` until its success, each of its jobs has a failure.
"""

import functools
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, cast

from .._client import is_refusal
from ..errors import CodecError, QuorateError

# Each dictionary imports this module, but only a transaction needs the messages.
lazy from .messages import Delivery, describe
lazy from .progress import TransactionFailure

_NOT_RUN = "it has invalid arguments, or was never awaited"
_UNKNOWN_TO_WORKER = (
    "the job's worker could not learn the result of this transaction, so nothing was changed: the "
    "job's handler has ended, or this process cannot write the worker's temporary file; return the "
    "result to the handler, and call transact there"
)


def marks_jobs[Method: Callable[..., Any]](transact: Method) -> Method:
    """Records a failure even before Python checks the arguments of ``transact``, or awaits it."""

    @functools.wraps(transact)
    def call(*arguments: Any, ack: Any = (), **options: Any) -> Any:
        is_single = not isinstance(ack, Iterable)
        listed = [ack] if is_single else list(ack)
        jobs = [job for job in listed if isinstance(job, Delivery)]
        if not _record(jobs, TransactionFailure(_NOT_RUN, is_definite=True)):
            raise RuntimeError(_UNKNOWN_TO_WORKER)

        if is_single or len(jobs) < len(listed):
            raise TypeError("'ack' must be a collection of deliveries, such as ack=[job]")
        return transact(*arguments, ack=jobs, **options)

    return cast(Method, call)


async def record_outcome[T](
    jobs: Iterable[Delivery[Any]], transaction: Awaitable[T | None]
) -> T | None:
    """Runs the transaction that acknowledges ``jobs``, and returns its result."""
    # This record stays after a cancellation.
    _record(jobs, TransactionFailure("its outcome is unknown", is_definite=False))
    try:
        revision = await transaction
    except Exception as error:
        _record(jobs, TransactionFailure(describe(error), _is_definite(error)))
        raise

    if revision is None:
        _record(jobs, TransactionFailure("a condition was false", is_definite=True))
        return None

    for job in jobs:
        job._progress.on_settled()
    return revision


def _record(jobs: Iterable[Delivery[Any]], failure: TransactionFailure) -> bool:
    """Returns whether the workers of all jobs will learn of the failure."""
    results = [job._progress.on_transaction(failure) for job in jobs]
    return all(results)


def _is_definite(error: Exception) -> bool:
    """Returns whether the transaction was refused, or could not be encoded."""
    # A custom codec can raise any exception.
    is_from_argument = isinstance(error, CodecError) or not isinstance(error, QuorateError)
    return is_from_argument or is_refusal(error)
