"""Encoding and pagination of key-value pairs."""

import binascii
from collections.abc import Mapping
from typing import Any, NamedTuple

from . import _arguments
from ._client import Answer, Client
from .errors import Compacted, QuorateError

lazy from ._refusals import explain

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
        return binascii.a2b_base64(of[f"{name}_base64"], strict_mode=True)
    except (KeyError, AttributeError, TypeError, ValueError) as error:
        raise QuorateError(
            f"the member's response has no valid {name}: {error}"
        ) from error


def key_of(of: Mapping[str, Any]) -> str:
    """Returns the key. Invalid UTF-8 is preserved as in :func:`os.fsdecode`."""
    key = of.get("key")
    if isinstance(key, str):
        return key
    return raw(of, "key").decode(errors="surrogateescape")


def check_key(key: str) -> str:
    """Returns a key or a name unchanged, unless its bytes would be read back as another text."""
    if key.isascii():
        return key
    if key.encode(errors="surrogateescape").decode(errors="surrogateescape") != key:
        raise ValueError(f"{key!r} has surrogates in place of valid UTF-8; use the characters")
    return key


def in_base64(data: bytes) -> str:
    """Returns bytes as a string for JSON."""
    return binascii.b2a_base64(data, newline=False).decode("ascii")


def all_encoded(values: Mapping[str, bytes]) -> tuple[dict[str, str], str]:
    """Returns the values in one common encoding, and the name of that encoding."""
    try:
        return {key: value.decode() for key, value in values.items()}, "text"
    except UnicodeDecodeError:
        return {key: in_base64(value) for key, value in values.items()}, "base64"


class Listing:
    """The pages under a prefix in key order, at ``revision`` or at that of the first page.

    It begins after the key ``after``, and has at most ``limit`` pairs.
    """

    def __init__(
        self,
        client: Client,
        prefix: str,
        *,
        values: bool = True,
        revision: int | None = None,
        after: str = "",
        limit: int | None = None,
    ) -> None:
        self._client = client
        self._has_values = values
        self._left = _arguments.INTEGER_MAX if limit is None else limit
        self._query = {"prefix": prefix, "encoding": "text", **past(revision)}
        if after:
            self._query["after"] = after
        if not values:
            self._query["keys_only"] = "true"
        self.has_more = self._left > 0

    async def next(self) -> Page:
        """Returns the next page."""
        self._query["limit"] = str(min(self._left, PAGE))
        answer = await self._client.call("GET", "/kv", query=self._query)
        page = _page(answer, self._has_values)

        self._left -= len(page.pairs)
        self.has_more = page.next is not None and self._left > 0
        if page.next is not None:
            # The token contains the revision and the position.
            self._query.pop("revision", None)
            self._query.pop("after", None)
            self._query["page"] = page.next
        return page


def past(revision: int | None) -> dict[str, str]:
    """Returns the query that selects a revision, if there is one."""
    if revision is None:
        return {}
    return {"revision": str(_arguments.integer("revision", revision, 1))}


def _page(answer: Answer, values: bool) -> Page:
    if answer.status == 410:
        raise compacted(answer)
    if answer.status != 200:
        raise explain(answer)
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
