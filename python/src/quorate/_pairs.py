"""Encoding and pagination of key-value pairs."""

import base64
import binascii
from collections.abc import Mapping
from typing import Any, NamedTuple

from ._client import Answer, Client
from .errors import Compacted, QuorateError

#: The number of pairs requested per page. A member returns fewer if they are large.
PAGE = 1000


class Pair(NamedTuple):
    """A key with its value, as bytes, and the revision that set it."""

    key: str
    value: bytes
    revision: int


class Page(NamedTuple):
    """A part of a listing."""

    pairs: tuple[Pair, ...]
    revision: int
    #: The token for the next page, at the same revision.
    next: str | None


def raw(of: Mapping[str, Any], name: str) -> bytes:
    """Returns a key or value as bytes, decoding base64 if necessary."""
    try:
        if name in of:
            text: str = of[name]
            return text.encode()
        return base64.b64decode(of[f"{name}_base64"], validate=True)
    except (KeyError, AttributeError, TypeError, binascii.Error) as error:
        raise QuorateError(
            f"the member's response has no valid {name}: {error}"
        ) from error


def key_of(of: Mapping[str, Any]) -> str:
    """Returns the key. Invalid UTF-8 is preserved as in :func:`os.fsdecode`."""
    return raw(of, "key").decode(errors="surrogateescape")


def check_key(key: str) -> str:
    """Returns a key or a name unchanged, unless its bytes would be read back as another text."""
    if key.encode(errors="surrogateescape").decode(errors="surrogateescape") != key:
        raise ValueError(f"{key!r} has surrogates in place of valid UTF-8; use the characters")
    return key


def encoded(value: bytes) -> tuple[str, str]:
    """Returns the encoded value and the name of its encoding."""
    try:
        return value.decode(), "text"
    except UnicodeDecodeError:
        return base64.b64encode(value).decode(), "base64"


def all_encoded(values: Mapping[str, bytes]) -> tuple[dict[str, str], str]:
    """Returns the values in one common encoding, and the name of that encoding."""
    try:
        return {key: value.decode() for key, value in values.items()}, "text"
    except UnicodeDecodeError:
        in_base64 = {key: base64.b64encode(value).decode() for key, value in values.items()}
        return in_base64, "base64"


class Listing:
    """The pages under a prefix in key order, at ``revision`` or at that of the first page."""

    def __init__(
        self,
        client: Client,
        prefix: str,
        *,
        values: bool = True,
        revision: int | None = None,
        limit: int = PAGE,
    ) -> None:
        self._client = client
        self._has_values = values
        self._revision = revision
        self._query = {"prefix": prefix, "limit": str(limit), "encoding": "text", **past(revision)}
        if not values:
            self._query["keys_only"] = "true"
        self.has_more = True

    async def next(self) -> Page:
        """Returns the next page."""
        answer = await self._client.call("GET", "/kv", query=self._query)
        page = _page(answer, self._has_values)

        self.has_more = page.next is not None
        if page.next is not None:
            # The token contains the revision.
            self._query.pop("revision", None)
            self._query["page"] = page.next
        return page


def past(revision: int | None) -> dict[str, str]:
    """Returns the query that selects a revision, if there is one."""
    if revision is None:
        return {}
    if revision < 1:
        raise ValueError(f"revision {revision}: must be at least 1")
    return {"revision": str(revision)}


def _page(answer: Answer, values: bool) -> Page:
    if answer.status == 410:
        raise compacted(answer)
    if answer.status != 200:
        raise answer.refusal()
    body = answer.body
    pairs = tuple(
        Pair(key_of(pair), raw(pair, "value") if values else b"", pair["revision"])
        for pair in body["pairs"]
    )
    return Page(pairs, body["revision"], body.get("next"))


def compacted(answer: Answer) -> Compacted:
    """Returns the error for a compacted revision."""
    text = str(answer.body.get("error", "the history has been compacted"))
    return Compacted(text, oldest=answer.body.get("compacted"))
