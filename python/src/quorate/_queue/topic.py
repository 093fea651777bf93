"""The requests of a queue.

Messages always travel as base64, so neither a member nor this module guesses their type.
"""

import logging
import math
import queue
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, get_args

from .. import _arguments
from .._batches import Loader, Source
from .._client import Answer, Call, Client, path
from .._pairs import check_key, in_base64
from .._refusals import SPLIT, explain
from .._runtime import Deadline, check_seconds
from ..codecs import Codec
from ..errors import (
    DeliveryLost,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    TopicFull,
    TopicNotFound,
)
from .messages import (
    Delivery,
    Format,
    Message,
    Send,
    State,
    TopicSettings,
    TopicStats,
    delivery_of,
    message_of,
    milliseconds,
    settings_of,
    stats_of,
)

#: The messages in a response.
Received = list[Mapping[str, Any]]

LOG = logging.getLogger("quorate")

#: The maximum time that one request waits for a message.
_WAIT_SECONDS = 5.0
#: The maximum number of messages that one request sends or takes.
MESSAGES_MAX = 10_000
#: The maximum number of messages that one request redrives.
_REDRIVE_MAX = 10_000
#: The maximum number of messages in one reply.
_PEEK_MAX = 10_000
#: The length at which the text of a failure is cut. The cluster keeps at most as many bytes.
_ERROR_LENGTH_MAX = 512
_BASE64 = {"encoding": "base64"}
_SEVERAL_CALLS = "split it into several calls"


@dataclass(frozen=True)
class Take:
    """The parameters of a take."""

    count: int
    ack_within: float
    #: True if other jobs run in the same process.
    is_shared: bool = False

    def __post_init__(self) -> None:
        _check_count(self.count)
        _ack_ms(self.ack_within)


@dataclass(frozen=True)
class Nack:
    """The way in which deliveries are given back."""

    delay: float = 0.0
    error: str = ""
    is_permanent: bool = False
    is_unprocessed: bool = False
    is_interrupted: bool = False


class Topic[V]:
    """The logic of both queue classes, which document it."""

    def __init__(self, client: Client, name: str, codec: str | Codec[Any]) -> None:
        self.client = client
        self.name = check_key(_arguments.text("topic", name))
        self._format: Format[V] = Format(codec)
        #: The client's generation in which the topic was opened.
        self._opened_in: int | None = None

    def settings(self) -> tuple[str, Codec[V]]:
        """Returns the name and the codec, from which another process builds its topic."""
        return self.name, self._format.chosen

    # The topic.

    async def open(self) -> None:
        """Creates the topic if it is missing, unless an earlier call has done so."""
        generation = self.client.generation
        if self._opened_in != generation:
            await self._create_if_missing()
            self._opened_in = generation

    async def length(self) -> int:
        return int((await self._request("GET", path("topic", self.name)))["length"])

    async def stats(self) -> TopicStats:
        body = await self._request("GET", path("topic", self.name), query={"details": "true"})
        return stats_of(body)

    async def configure(self, changes: TopicSettings) -> TopicSettings:
        # `False` restores a default, like 0.
        body: dict[str, Any] = {}
        if (count := changes.max_deliveries) is not None:
            body["max_deliveries"] = _arguments.integer("max_deliveries", count or 0, 0, 2**32 - 1)
        if (size := changes.max_bytes) is not None:
            body["max_bytes"] = _arguments.integer("max_bytes", size or 0, 0)
        if changes.max_age is not None:
            body["max_age_ms"] = milliseconds("max_age", changes.max_age)
        if changes.discard_dead is not None:
            body["discard_dead"] = _arguments.flag("discard_dead", changes.discard_dead or False)

        updated = await self._write("PATCH", path("topic", self.name), body=body)
        return settings_of(updated.get("settings") or {})

    async def purge(self, state: State | None, ids: Iterable[int] | None) -> int:
        selection: dict[str, Any] = {}
        if state is not None:
            selection["state"] = _check_state(state)
        if ids is not None:
            selection["ids"] = _check_ids(ids)
            if not selection["ids"]:
                return 0

        request = {"topic": self.name, **(selection or {"all": True})}
        body = await self._write("POST", "/purge", body=request)
        purged = int(body["purged"])

        # One request has a limit. New messages must not keep this call running.
        goal = purged + body["remaining"]
        while body["remaining"] > 0 and purged < goal:
            body = await self._write("POST", "/purge", body=request)
            purged += body["purged"]
        return purged

    async def redrive(self, count: int | None, ids: Iterable[int] | None) -> int:
        if count is not None:
            _check_count(count)
        if ids is None:
            return await self._redrive_oldest(count)

        listed = _check_ids(ids)
        if not listed:
            return 0
        moved_max = min(count or _REDRIVE_MAX, _REDRIVE_MAX)
        request = {"topic": self.name, "ids": listed, "max": moved_max}
        return int((await self._write("POST", "/redrive", body=request))["moved"])

    async def _redrive_oldest(self, count: int | None) -> int:
        moved = 0
        after_id = 0
        goal = math.inf if count is None else count
        while moved < goal:
            batch_max = min(goal - moved, _REDRIVE_MAX)
            request = {"topic": self.name, "max": batch_max, "after_id": after_id}
            body = await self._write("POST", "/redrive", body=request)
            if body["moved"] == 0:
                break
            moved += body["moved"]
            after_id = body["last_id"]

            # Messages that fail again must not keep this call running.
            goal = min(goal, moved + body["remaining"])
        return moved

    async def delete(self) -> int:
        return int((await self._write("DELETE", path("topic", self.name)))["deleted"])

    async def peek(
        self,
        count: int,
        state: State | None,
        is_all_states: bool,
        after_id: int,
        ids: Iterable[int] | None,
    ) -> list[Message[V]]:
        if ids is not None:
            if count != 1 or state is not None or is_all_states or after_id:
                raise ValueError("'ids' selects messages in any state; omit the other arguments")
            return await self._find(_check_ids(ids))

        _check_count(count)
        after_id = _arguments.integer("after_id", after_id, 0)
        if is_all_states and state is not None:
            raise ValueError("'state' selects one state, and 'all_states' all; pass one of them")

        selection = {"all_states": "true"} if is_all_states else {}
        if state is not None:
            selection["state"] = _check_state(state)
        if after_id and not is_all_states and state in (None, "waiting"):
            raise ValueError("'after_id' needs all_states=True, or a state other than waiting")
        return await self._list(selection, count, after_id)

    async def _list(
        self, selection: Mapping[str, str], count: int, after_id: int
    ) -> list[Message[V]]:
        """Requests pages until it has ``count`` messages, or no more follow."""
        found: dict[int, Message[V]] = {}
        query = {**_BASE64, **selection, "max": str(min(count, _PEEK_MAX))}
        query["after_id"] = str(after_id)
        while True:
            body = await self._request("GET", path("messages", self.name), query=query)

            # A failed job returns behind all others. If a page has only jobs that we have seen, we
            # are following their retries, which need not end.
            known = len(found)
            found.update((message.id, message) for message in self.messages(body["messages"]))
            if "next" not in body or len(found) == known or len(found) >= count:
                return list(found.values())[:count]
            query["page"] = str(body["next"])

    async def _find(self, ids: list[int]) -> list[Message[V]]:
        # One reply could not hold several large messages, and an omitted one would seem finished.
        found: Received = []
        for message_id in ids:
            query = {**_BASE64, "id": str(message_id)}
            body = await self._request("GET", path("messages", self.name), query=query)
            found += body["messages"]
        return self.messages(found)

    # Producers.

    def prepare(self, item: V, delay: float) -> Send:
        try:
            milliseconds("delay", delay)
            return Send(self.name, self._format.dump(item), delay, self.open)
        except Exception as error:
            # Only the transaction knows which jobs must fail if a handler catches this error.
            return Send(self.name, b"", _error=error)

    async def put(self, items: Source[V], delay: float, timeout: float | None) -> list[int]:
        _check_items(items)
        delay_ms = milliseconds("delay", delay)
        if isinstance(items, AsyncIterable):
            items = [item async for item in items]
        return await self.send([self._format.dump(item) for item in items], delay_ms, timeout)

    async def put_many(self, items: Source[V], delay: float, is_atomic: bool) -> list[int] | int:
        if _arguments.flag("atomic", is_atomic):
            return await self.put(items, delay, None)

        _check_items(items)
        delay_ms = milliseconds("delay", delay)

        async def write(messages: list[bytes]) -> None:
            await self.send(messages, delay_ms, will_split=True)

        return await Loader(self._format.dump, len, write, MESSAGES_MAX).load(items)

    async def send(
        self,
        messages: list[bytes],
        delay_ms: int = 0,
        timeout: float | None = None,
        *,
        will_split: bool = False,
    ) -> list[int]:
        """Sends encoded messages, and returns their ids.

        ``will_split`` says that the caller sends them again in parts if they are too large.
        """
        if not messages:
            return []

        request: dict[str, Any] = {"topic": self.name, "messages": list(map(in_base64, messages))}
        if delay_ms:
            request["delay_ms"] = delay_ms

        await self.open()
        with self.client.prepare(
            "PUT", "/messages", query=_BASE64, body=request, changes=True, timeout=timeout
        ) as call:
            answer = await self.client.execute(call)

        # An earlier attempt may have reached a member with a higher limit, so parts could repeat.
        if will_split and call.sent > 1 and answer.status == 413 and answer.kind is None:
            raise OutcomeUnknown(
                "a batch may or may not have been sent: its response was lost, and its retry "
                "exceeded a member's --max-request-bytes"
            )

        fix = SPLIT if len(messages) > 1 else "store the data elsewhere, and send its name"
        return list(self.expect(answer, fix)["ids"])

    # Consumers.

    async def next(self, take: Take, block: bool, timeout: float | None) -> Received:
        """Waits for at least one message, or raises :class:`queue.Empty`."""
        if timeout is not None and check_seconds("timeout", timeout) < 0:
            raise ValueError("'timeout' must be a non-negative number")
        await self.open()

        deadline = Deadline(timeout if block else 0.0)
        while True:
            wait = max(0.0, min(deadline.left(), _WAIT_SECONDS))
            if received := await self.poll(take, wait):
                return received
            if deadline.left() <= 0:
                raise queue.Empty

    async def poll(self, take: Take, wait: float) -> Received:
        """Takes messages, and waits up to ``wait`` seconds for them."""
        with self.take_call(take, wait) as call:
            return await self.receive(call)

    def take_call(self, take: Take, wait: float, ack: list[int] | None = None) -> Call:
        """Returns a take. With ``ack``, it first acknowledges those deliveries."""
        body: dict[str, Any] = {"topic": self.name, "max": min(take.count, MESSAGES_MAX)}
        body["ack_within_ms"] = _ack_ms(take.ack_within)
        if take.is_shared:
            body["shared"] = True
        if ack:
            body["ack"] = ack
        if wait > 0:
            body["wait_ms"] = milliseconds("timeout", wait)

        call = self.client.prepare(
            "POST", "/take", query=_BASE64, body=body, changes=True, waits=wait
        )
        call.is_waiting_take = wait > 0
        return call

    def renew_take(self, call: Call, timeout: float) -> None:
        """Gives a take more time to learn its outcome. It no longer waits for a message."""
        # Without any wait, the member would not recognize the request as the same.
        if call.is_waiting_take:
            call.body["wait_ms"] = 1
        call.waits = 0.0
        call.deadline = Deadline(timeout)

    async def wait(self, seconds: float) -> bool:
        """Waits for a message without taking it. Returns ``False`` if the topic stays empty."""
        body = {"topic": self.name, "wait_ms": milliseconds("timeout", seconds)}
        answer = await self.client.call("POST", "/wait", body=body, waits=seconds)
        return bool(self.expect(answer)["ready"])

    async def receive(self, call: Call) -> Received:
        return list(self.expect(await self.client.execute(call))["messages"])

    def messages(self, received: Received) -> list[Message[V]]:
        load = self._format.load
        return [message_of(fields, self.name, load) for fields in received]

    def deliveries(self, received: Received) -> list[Delivery[V]]:
        load = self._format.load
        return [delivery_of(fields, self.name, load) for fields in received]

    # Deliveries. Each method returns the invalid ones.

    async def settle(
        self, deliveries: Iterable[Delivery[V]], end: Callable[[list[int]], Awaitable[list[int]]]
    ) -> list[Delivery[V]]:
        """Ends deliveries with :meth:`ack` or :meth:`nack`."""
        listed = _list_deliveries(deliveries)
        unknown = set(await end(numbers(listed, self.name)))
        for delivery in listed:
            delivery._progress.on_settled()
        return [delivery for delivery in listed if delivery.number in unknown]

    async def give_back(self, deliveries: Iterable[Delivery[V]], nack: Nack) -> list[Delivery[V]]:
        return await self.settle(deliveries, lambda taken: self.nack(taken, nack))

    async def ack(self, taken: list[int]) -> list[int]:
        return await self._change("/ack", taken, {}, changes=True)

    async def nack(self, taken: list[int], nack: Nack) -> list[int]:
        error = _arguments.text("error", nack.error)
        fields = {
            "delay_ms": milliseconds("delay", nack.delay),
            # A file name can contain surrogates, for which the member would refuse the request.
            "error": error[:_ERROR_LENGTH_MAX].encode(errors="backslashreplace").decode(),
            "permanent": bool(nack.is_permanent),
            "unprocessed": nack.is_unprocessed,
            "interrupted": nack.is_interrupted,
        }
        return await self._change("/nack", taken, fields, changes=True)

    async def extend(
        self,
        deliveries: Iterable[Delivery[V]],
        ack_within: float,
        attempt_timeout: float | None = None,
        is_exclusive: bool = False,
    ) -> list[Delivery[V]]:
        listed = _list_deliveries(deliveries)
        fields = {"ack_within_ms": _ack_ms(ack_within), "exclusive": is_exclusive}

        # In a session, a retry would return the first reply instead of restarting the time.
        taken = numbers(listed, self.name)
        unknown = set(await self._change("/extend", taken, fields, attempt_timeout=attempt_timeout))
        return [delivery for delivery in listed if delivery.number in unknown]

    # Helpers.

    async def _create_if_missing(self) -> None:
        # A creation is refused while the quota is exceeded, even if the topic exists.
        try:
            if (await self.client.call("GET", path("topic", self.name))).status == 200:
                return
            is_missing = True
        except PermissionDenied:
            # A producer may lack the permission to read.
            is_missing = False

        try:
            body = {"topic": self.name}
            answer = await self.client.call("PUT", "/topic", body=body, changes=True)
        except PermissionDenied:
            # Another user may create the topic. Until then, each call reports the problem.
            return

        is_present = answer.status == 409 and "quorate-session" not in answer.headers
        may_be_present = answer.status == 507 and not is_missing
        if not (answer.status == 200 or is_present or may_be_present):
            raise answer.refusal()

    async def _change(
        self, target: str, taken: list[int], fields: Mapping[str, Any], **options: Any
    ) -> list[int]:
        if not taken:
            return []

        body = {"topic": self.name, "deliveries": taken, **fields}

        answer = await self.client.call("POST", target, body=body, **options)
        if answer.status == 404:
            return taken
        return list(self.expect(answer).get("unknown", []))

    async def _write(self, method: str, target: str, **options: Any) -> dict[str, Any]:
        return await self._request(method, target, changes=True, **options)

    async def _request(self, method: str, target: str, **options: Any) -> dict[str, Any]:
        await self.open()
        return self.expect(await self.client.call(method, target, **options))

    def expect(self, answer: Answer, fix: str = _SEVERAL_CALLS) -> dict[str, Any]:
        if answer.status == 404:
            raise TopicNotFound(f"topic {self.name!r} does not exist; create a new Queue")
        if answer.status != 200:
            raise refusal(answer, fix)
        return answer.body


def check_block(block: bool) -> None:
    """Refuses a number in the place of ``block``, which ``put`` ignores. It is meant as a delay."""
    if block not in (True, False):
        raise TypeError(f"'block' must be True or False; for a delay, pass delay={block!r}")


def endpoints_and_topic[E](first: E, topic: str | None) -> tuple[E | None, str]:
    """Interprets the arguments of a queue. A single one is the topic."""
    if topic is not None:
        return first, topic
    if not isinstance(first, str):
        raise TypeError('the topic is missing; use Queue("jobs") or Queue(endpoints, "jobs")')
    return None, first


async def list_topics(client: Client) -> list[TopicStats]:
    """Returns the topics that the user may read."""
    answer = await client.call("GET", "/topic", query={"details": "true"})
    if answer.status != 200:
        raise answer.refusal()
    return [stats_of(topic) for topic in answer.body["topics"]]


def refusal(answer: Answer, fix: str = _SEVERAL_CALLS) -> QuorateError:
    """Returns the error for a failed request that involves topics. ``fix`` is for a limit."""
    text = str(answer.refusal())
    if answer.status == 507:
        return TopicFull(text, status=507, kind=answer.kind)
    if answer.kind == "TopicNotFound":
        return TopicNotFound(text)
    if answer.kind == "DeliveryLost":
        return DeliveryLost(text)
    return explain(answer, fix)


def numbers(deliveries: Iterable[Delivery[Any]], topic: str) -> list[int]:
    """Returns the numbers of deliveries, which must belong to ``topic``."""
    found = []
    for delivery in deliveries:
        if not isinstance(delivery, Delivery):
            kind = type(delivery).__name__
            raise TypeError(f"expected a Delivery, not {kind}; pass the result of take, not of get")
        if delivery.topic != topic:
            raise ValueError(f"the delivery belongs to topic {delivery.topic!r}; use its queue")
        found.append(delivery.number)
    return found


def _list_deliveries[V](deliveries: Iterable[Delivery[V]]) -> list[Delivery[V]]:
    if not isinstance(deliveries, Iterable):
        raise TypeError("'deliveries' must be a collection of deliveries, such as [job]")
    return list(deliveries)


def _check_items(items: object) -> None:
    # These types are iterable, but each is one message. A named tuple has `_fields`.
    is_text = isinstance(items, (str, bytes, bytearray, memoryview))
    is_record = isinstance(items, Mapping) or hasattr(items, "_fields")
    is_iterable = isinstance(items, (Iterable, AsyncIterable)) or hasattr(items, "__getitem__")
    if is_text or is_record or not is_iterable:
        raise TypeError(
            "'items' must be a collection of messages; use put for a single one, or "
            "list(items) to send each of its parts"
        )


def _check_count(count: int) -> None:
    _arguments.integer("count", count, 1)


def _check_state(state: State) -> State:
    states = ", ".join(map(repr, get_args(State)))
    if not isinstance(state, str):
        raise TypeError(f"'state' must be one of {states}; to select by id, use ids=[7]")
    if state not in get_args(State):
        raise ValueError(f"{state!r} is not a state; use one of {states}")
    return state


def _check_ids(ids: Iterable[int]) -> list[int]:
    problem = "'ids' must be a collection of integers, such as ids=[7]"
    if isinstance(ids, (str, bytes)) or not isinstance(ids, Iterable):
        raise TypeError(problem)

    listed = list(ids)
    if any(isinstance(item, bool) or not isinstance(item, int) for item in listed):
        raise TypeError(problem)
    return [_arguments.integer("ids", item, 0) for item in listed]


def _ack_ms(seconds: float) -> int:
    if not 0 < check_seconds("ack_within", seconds) < math.inf:
        raise ValueError("'ack_within' must be a positive number")
    return milliseconds("ack_within", seconds)
