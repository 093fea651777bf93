"""The reading of any number of keys at one revision.

The first transaction fixes the revision, and the later ones read at it. A member of 0.5 reads only
the latest revision, so its answer counts only for the keys that are unchanged since.
"""

import base64
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from .._batches import may_fit_in_parts
from .._client import Client
from .._refusals import explain

#: The default of the members' ``--max-txn-ops``.
KEYS_MAX = 128

#: The fields of a key in a response.
type Fields = Mapping[str, Any]


async def lookup(
    client: Client, keys: list[str], read_at: Callable[[str, int], Awaitable[Fields | None]]
) -> dict[str, Fields]:
    """Returns those of the keys that exist. ``read_at`` reads one key at a past revision."""
    found: dict[str, Fields] = {}
    revision: int | None = None
    can_read_past = True
    count_max = KEYS_MAX
    start = 0
    while start < len(keys):
        batch = keys[start : start + count_max]
        past = {"revision": revision} if revision and can_read_past else {}
        body = {"then": [{"get": {**key_field(key), **past}} for key in batch]}
        answer = await client.call("POST", "/txn", query={"encoding": "text"}, body=body)

        # The member lacks the field, or has compacted the revision. Unchanged keys still count.
        if past and answer.status != 200 and answer.kind in (None, "Compacted"):
            can_read_past = False
            continue
        if answer.status != 200:
            error = explain(answer, "use a shorter key")
            if len(batch) == 1 or not may_fit_in_parts(error):
                raise error
            count_max = len(batch) // 2
            continue

        answered_at: int = past.get("revision", answer.body["revision"])
        if revision is None:
            revision = answered_at

        for key, result in zip(batch, answer.body["results"], strict=True):
            fields = result["pairs"][0] if result["pairs"] else None

            # A missing key may have been deleted as late as the revision of the answer.
            changed_at = answered_at if fields is None else fields["revision"]
            if changed_at > revision:
                fields = await read_at(key, revision)
            if fields is not None:
                found[key] = fields
        start += len(batch)
    return found


def key_field(key: str) -> dict[str, Any]:
    """Returns the field that names a key in a transaction."""
    return {"key_base64": base64.b64encode(key.encode(errors="surrogateescape")).decode()}
