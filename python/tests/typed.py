"""The types that a user's checker infers. `test_types.py` checks this file, and nothing runs it."""

from collections.abc import AsyncIterator, MutableMapping
from typing import Any, TypedDict, assert_type

from quorate import Codec, Delivery, DistDict, Queue, aio


class Job(TypedDict):
    file: str


NUMBERS = Codec[int](lambda number: b"%d" % number, int)


def dictionaries() -> None:
    assert_type(DistDict()["a"], str)
    assert_type(DistDict(codec="bytes")["a"], bytes)
    assert_type(DistDict(codec="json")["a"], Any)
    assert_type(DistDict(codec=NUMBERS)["a"], int)
    assert_type(DistDict[bool](codec="json")["a"], bool)

    with DistDict[bool](codec="json") as flags:
        assert_type(flags.get_many(["a"]), dict[str, bool])
        assert_type(flags.copy(), dict[str, bool])
        assert_type(list(flags.items(after="a", limit=1)), list[tuple[str, bool]])
        flags["a"] = "yes"  # type: ignore[assignment]

    annotated: DistDict[int] = DistDict(codec="json")
    annotated.update({"a": 1}, atomic=False)
    mapping: MutableMapping[str, int] = annotated
    assert_type(mapping["a"], int)


def missing_keys() -> None:
    assert_type(DistDict(missing=None)["a"], str | None)
    assert_type(DistDict(codec="bytes", missing=None)["a"], bytes | None)
    assert_type(DistDict(codec=NUMBERS, missing=None)["a"], int | None)
    assert_type(DistDict[int, None](codec="json", missing=None)["a"], int | None)

    # Only `d[key]` returns the value of `missing`.
    assert_type(DistDict(missing=None).pop("a"), str)


def queues(job: Job) -> None:
    assert_type(Queue("jobs").get(), Any)
    assert_type(Queue("jobs", codec="text").get(), str)
    assert_type(Queue("jobs", codec=NUMBERS).get(), int)

    jobs = Queue[Job]("jobs")
    assert_type(jobs.take(ack_within=1), Delivery[Job])
    assert_type(jobs.put_many([job]), list[int])
    assert_type(jobs.put_many([job], atomic=False), int)
    jobs.put(7)  # type: ignore[arg-type]


async def for_asyncio(source: AsyncIterator[Job]) -> None:
    assert_type(await aio.DistDict().get("a"), str | None)
    assert_type(await aio.DistDict[bool](codec="json").get("a"), bool | None)
    assert_type(await aio.Queue("jobs").get(), Any)
    assert_type(await aio.Queue[Job]("jobs").get(), Job)
    assert_type(await aio.Queue[Job]("jobs").put_many(source, atomic=False), int)


def changes_and_mirrors(d: DistDict[int]) -> None:
    for change in d.watch():
        if not change.is_removal:
            assert_type(change.value, int)

    with d.mirror() as mirror:
        assert_type(mirror["a"], int)
