"""Each call that stores text returns exactly that text later, or raises an error."""

import asyncio
import inspect
import random

import pytest
from members import TIMEOUT

import quorate
from quorate import aio

#: The pieces that a URL, JSON, a shell or a text encoding treats as special.
PIECES = [
    *"\"'\\/%?#&=+;:.,{}[]() \t\r\n\0\x1b\x7f\x85\u2028\ufeff\uffffé😀",
    *["e\u0301", "..", "/../", "//", "%2F", "%00", "\\n", "\\u0041", "$(x)", "a", "Z"],
    *["7", "-0", "1e999", "null", "true", "NaN", '"7"', '{"a":"b"}', '{"y": 7}', "aGk="],
]
#: The pieces that are no valid text: single bytes, the bytes of é, and the halves of an emoji.
SURROGATES = ["\udcff", "\udcc3\udca9", "\ud800", "\ud83d\ude00"]


def texts(seed):
    rng = random.Random(seed)
    yield from SURROGATES
    yield from ["", ".", "..", "/", " 7\n"]
    for _ in range(6):
        yield "".join(rng.choices(PIECES, k=rng.choice([1, 1, 2, 4, 30])))
    yield "".join(rng.sample(PIECES, k=len(PIECES)))


async def done(result):
    """Returns the result of a blocking or an asynchronous call."""
    return await result if inspect.isawaitable(result) else result


WRITES = {
    "set": lambda d, key, value: d.set(key, value),
    "setdefault": lambda d, key, value: d.setdefault(key, value),
    "compare_and_set": lambda d, key, value: d.compare_and_set(key, value, None),
    "update": lambda d, key, value: d.update({key: value}),
    "transact": lambda d, key, value: d.transact(set={key: value}),
}


def as_key(write):
    async def store(package, cluster, prefix, text):
        d = package.DistDict(cluster, prefix=prefix)
        await done(write(d, text, "value"))
        (key,), _ = await done(d.snapshot())
        assert await done(d.transact(if_values={key: "value"}, delete=[key]))
        return key

    return store


def as_value(write, codec):
    async def store(package, cluster, prefix, text):
        d = package.DistDict(cluster, prefix=prefix, codec=codec)
        await done(write(d, "key", text))
        copy, _ = await done(d.snapshot())
        assert await done(d.pop("key")) == copy["key"]
        return copy["key"]

    return store


SENDS = {
    "put": lambda d, q, text: q.put(text),
    "put_many": lambda d, q, text: q.put_many([text]),
    "transact": lambda d, q, text: d.transact(send=[q.message(text)]),
}


def as_message(send, codec):
    async def store(package, cluster, prefix, text):
        q = package.Queue(cluster, prefix, codec=codec)
        await done(send(package.DistDict(cluster), q, text))
        (peeked,) = await done(q.peek())
        assert await done(q.get_nowait()) == peeked.message
        return peeked.message

    return store


async def as_topic(package, cluster, prefix, text):
    q = package.Queue(cluster, prefix + text)
    await done(q.put(1))
    (name,) = [stats.topic for stats in await done(cluster.topics()) if prefix in stats.topic]
    assert await done(q.delete()) == 1
    return name.removeprefix(prefix)


async def holder_of(lock):
    assert await done(lock.acquire(blocking=False))
    holder = await done(lock.holder())
    await done(lock.release())
    return holder


async def as_lock_name(package, cluster, prefix, text):
    holder = await holder_of(package.Lock(cluster, prefix + text))
    return holder.key.removeprefix(prefix).rpartition("/")[0]


async def as_lock_value(package, cluster, prefix, text):
    return (await holder_of(package.Lock(cluster, prefix, value=text))).value


def as_election_value(is_proclaimed):
    async def store(package, cluster, prefix, text):
        election = package.Election(cluster, prefix)
        try:
            await done(election.campaign("first" if is_proclaimed else text))
            if is_proclaimed:
                await done(election.proclaim(text))
            return (await done(election.leader())).value
        finally:
            await done(election.resign())

    return store


STORES = {
    "topic": as_topic,
    "lock_name": as_lock_name,
    "lock_value": as_lock_value,
    "campaign": as_election_value(is_proclaimed=False),
    "proclaim": as_election_value(is_proclaimed=True),
    **{f"key_of_{name}": as_key(write) for name, write in WRITES.items()},
}
for codec in "text", "json":
    STORES.update({f"{codec}_of_{name}": as_value(write, codec) for name, write in WRITES.items()})
    STORES.update({f"{codec}_in_{name}": as_message(send, codec) for name, send in SENDS.items()})


@pytest.mark.parametrize("package", [quorate, aio], ids=["blocking", "asyncio"])
@pytest.mark.parametrize("store", STORES)
def test_text_is_stored_exactly(members, prefix, store, package):
    async def check():
        cluster = package.Cluster(members.endpoints, timeout=TIMEOUT)
        for text in texts(seed=prefix):
            try:
                assert await STORES[store](package, cluster, prefix, text) == text
            except ValueError:
                assert text in SURROGATES, "a valid text was refused"
                assert await done(package.DistDict(cluster, prefix=prefix).count()) == 0
        await done(cluster.close())

    asyncio.run(check())
