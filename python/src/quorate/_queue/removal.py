"""The steps of ``get``: a take with a visibility timeout, and then an acknowledgement.

Invariant: if ``get`` raises an exception, its messages stay in the topic. If that conflicts with
delivering a message only once, the message repeats.
"""

from dataclasses import dataclass

from .._client import is_refusal
from ..errors import CodecError, QuorateError, Unavailable
from .messages import Message, describe
from .topic import LOG, Nack, Take, Topic

#: The time after which a message returns if its acknowledgement never arrives.
_ACK_SECONDS = 30.0


@dataclass(frozen=True)
class Taken[V]:
    """The messages of one ``get``, which are not acknowledged yet."""

    topic: Topic[V]
    #: The messages by the numbers of their deliveries.
    messages: dict[int, Message[V]]

    async def acknowledge(self, is_repeated: bool = False) -> None:
        """Removes the messages. Raises an error only if they have certainly stayed."""
        try:
            invalid = await self.topic.ack(list(self.messages))
        except QuorateError as error:
            if is_refusal(error) or isinstance(error, Unavailable):
                raise
            self.warn_of_repetition(error)
            return

        # A cancelled attempt may have ended the deliveries already.
        if invalid and not is_repeated:
            LOG.warning("a message of %r was acknowledged late, and may repeat", self.topic.name)

    def warn_of_repetition(self, error: QuorateError) -> None:
        LOG.warning("a message of %r may repeat; its ack failed: %s", self.topic.name, error)

    async def restore(self) -> None:
        """Returns the messages to the topic, whether or not they have been acknowledged."""
        try:
            # A release also makes a delayed acknowledgement invalid.
            removed = await self.topic.nack(list(self.messages), Nack(is_unprocessed=True))
            await self.topic.send([self.messages[number].data for number in removed])
        except QuorateError as error:
            ids = [message.id for message in self.messages.values()]
            line = "get was interrupted, and may have removed the messages %s of %r: %s"
            LOG.error(line, ids, self.topic.name, error)

    async def reject(self, errors: dict[int, CodecError]) -> None:
        """Makes the undecodable messages dead, so that they block no other. Releases the rest."""
        others = [number for number in self.messages if number not in errors]
        try:
            await self.topic.nack(others, Nack(is_unprocessed=True))
            for number, failure in errors.items():
                await self.topic.nack([number], Nack(error=describe(failure), is_permanent=True))
        except QuorateError as error:
            LOG.warning("a message of %r returns only when it expires: %s", self.topic.name, error)


async def take[V](topic: Topic[V], count: int, block: bool, timeout: float | None) -> Taken[V]:
    """Takes and decodes messages. The caller must acknowledge them."""
    received = await topic.next(Take(count, _ACK_SECONDS), block, timeout)
    numbers = [fields["delivery"] for fields in received]
    taken = Taken(topic, dict(zip(numbers, topic.messages(received), strict=True)))

    # A message keeps its decoded value, so no later access can fail.
    errors = {}
    for number, message in taken.messages.items():
        try:
            _ = message.message
        except CodecError as error:
            errors[number] = error
    if not errors:
        return taken

    await topic.client.runtime.clean_up(lambda: taken.reject(errors)).result()
    raise next(iter(errors.values()))


async def remove[V](
    topic: Topic[V], count: int, block: bool, timeout: float | None
) -> list[Message[V]]:
    """Takes and acknowledges messages, for a caller that can wait for its cleanup."""
    taken = await take(topic, count, block, timeout)
    try:
        await taken.acknowledge()
    except QuorateError:
        raise
    except BaseException:
        # Ctrl-C has interrupted the acknowledgement, so the caller will never see the messages.
        await taken.restore()
        raise
    return list(taken.messages.values())
