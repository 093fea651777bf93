"""Transactions and reads at a revision, which only the JSON gateway offers over HTTP."""

from __future__ import annotations

import base64
from typing import Any, Dict, Iterator, Mapping, Optional

from ._cluster import Cluster
from ._pairs import PAGE, Page, Pair
from .errors import Compacted, LockLost


def encode(data: str | bytes) -> str:
    """Returns a key or a value in base64."""
    return base64.b64encode(_bytes(data)).decode()


def pages(cluster: Cluster, key: str, revision: int, *, is_prefix: bool) -> Iterator[Page]:
    """Yields one key, or all keys with a prefix, as they were at ``revision``."""
    if revision < 1:
        raise ValueError(f"revision {revision}: must be at least 1")
    request = {"key": encode(key or "\0"), "revision": revision, "limit": PAGE}
    if is_prefix:
        # The range ends at the prefix's successor. A zero byte means that it has no end.
        stem = _bytes(key).rstrip(b"\xff")
        request["range_end"] = encode(stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0")
    while True:
        body = _call(cluster, "range", request, changes=False)
        pairs = tuple(map(_pair, body.get("kvs", [])))
        yield Page(pairs, revision, None)
        if not body.get("more"):
            return
        request["key"] = encode(pairs[-1].key + "\0")


def equals(key: str, target: str, operand: int | str) -> Dict[str, Any]:
    """Returns a condition on a key's ``VALUE``, or on its ``MOD`` or ``CREATE`` revision."""
    field = "value" if target == "VALUE" else f"{target.lower()}_revision"
    return {"key": encode(key), "result": "EQUAL", "target": target, field: operand}


def transact(cluster: Cluster, txn: Dict[str, Any], fence: Mapping[str, str]) -> Optional[int]:
    """Runs a transaction. Returns its revision, or ``None`` if a condition failed."""
    if fence:
        key, token = fence["fence_key"], fence["fence_token"]
        txn["compare"].append(equals(key, "CREATE", token))
        txn["failure"] = [{"request_range": {"key": encode(key), "keys_only": True}}]
    body = _call(cluster, "txn", txn, changes=True)
    if body.get("succeeded"):
        return int(body["header"]["revision"])
    if fence:
        holders = body["responses"][0]["response_range"].get("kvs", [])
        if not any(holder["create_revision"] == token for holder in holders):
            raise LockLost("the fencing token is stale; acquire the lock again")
    return None


def _call(cluster: Cluster, name: str, request: object, *, changes: bool) -> Dict[str, Any]:
    answer = cluster.call("POST", f"/v3/kv/{name}", body=request, changes=changes)
    if answer.status == 200:
        return answer.body
    if "has been compacted" in str(answer.refusal()):
        raise Compacted(f"{answer.refusal()}; read a later revision")
    raise answer.refusal()


def _pair(of: Mapping[str, str]) -> Pair:
    key = base64.b64decode(of["key"]).decode(errors="surrogateescape")
    return Pair(key, base64.b64decode(of.get("value", "")), int(of["mod_revision"]))


def _bytes(data: str | bytes) -> bytes:
    return data.encode(errors="surrogateescape") if isinstance(data, str) else data
