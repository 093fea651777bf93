"""The members' refusals, in the terms of this package's methods and arguments."""

import re

from ._client import Answer
from .errors import Refused

#: The fix for a call that has ``atomic``.
SPLIT = "pass atomic=False to split it into several writes"

#: The texts of the kinds that have the same cause and fix in every call.
_TEXTS = {
    "DuplicateKey": (
        "the transaction has a duplicate key; a key may be in only one of 'set', 'increment' and "
        "'delete'"
    ),
    "FutureRevision": (
        "'revision' is a future revision; pass one that the cluster has returned, or omit it"
    ),
    "InvalidAckTime": "'ack_within' must be at most 86400 seconds, which is 24 hours",
    "InvalidDelay": "'delay' must be at most 365 days, and less than the topic's 'max_age'",
    "InvalidMaxAge": "'max_age' must be between 1 second and 365 days, or 0 for no limit",
    "InvalidNack": "a permanent failure is never delivered again; pass 'permanent' or 'delay'",
    "LeaseNotFound": "the Lease in 'ttl' has expired or was revoked; create a new Lease",
    "MessageTooLarge": (
        "a message is too large, and the limit is 1000000 bytes; store the data elsewhere, and "
        "send its name"
    ),
    "TooManyIds": "'ids' may have at most 10000 elements; split it into several calls",
}

#: The limits that a call with fewer elements would meet, by the kinds of their refusals.
_LIMITS = {
    "InvalidAckCount": "the call has too many deliveries, and at most 10000 fit into one write",
    "TooManyMessages": "the call has too many messages, and at most 10000 fit into one write",
    "TooManyOps": (
        "the transaction has too many operations: the members' --max-txn-ops (default 128) limits "
        "'set', 'increment' and 'delete' together, and also the conditions; 'ack' and 'send' may "
        "each have 128 runs of one topic and delay"
    ),
}
_SIZE_LIMIT = (
    "the call is too large, and one write has at most the members' --max-request-bytes "
    "(default 1.5 MiB), or less behind a proxy (client_max_body_size in nginx)"
)


def explain(answer: Answer, fix: str = "split it into several calls") -> Refused:
    """Returns the error for a refusal. ``fix`` is the advice if the request exceeds a limit."""
    if answer.kind in _TEXTS:
        text = _TEXTS[answer.kind]
    elif limit := _exceeded_limit(answer):
        text = f"{limit}; {fix}"
    else:
        return answer.refusal()
    return Refused(text, status=answer.status, kind=answer.kind)


def _exceeded_limit(answer: Answer) -> str | None:
    if answer.kind is not None:
        return _LIMITS.get(answer.kind)
    if answer.status == 413:
        return _SIZE_LIMIT

    # This refusal has no kind, and only its text has the member's setting.
    found = re.search(r"(\d+) is the limit \(--max-txn-ops\)", str(answer.body.get("error")))
    if found is None:
        return None
    return f"the call has too many keys, and at most {found[1]} fit into one write (--max-txn-ops)"
