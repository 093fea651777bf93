"""Checks the Python client etcd3 while leaders fail.

TestPythonEtcd3 in ../go owns the cluster and passes its addresses. It kills the leader whenever
this script prints "fail over". etcd3 does not retry writes, so none is in flight at that time.
"""

import queue
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import etcd3
import grpc
from etcd3.events import DeleteEvent, PutEvent

TIMEOUT = 30


def fail_over(client):
    """Replaces the leader, and waits until the client has a connection."""
    print("fail over", flush=True)
    assert input() == "done"
    grpc.channel_ready_future(client.channel).result(TIMEOUT)


def watch(client, prefix, revision):
    """Yields the events from a revision on. Resumes a broken stream, which etcd3 does not do."""
    while True:
        responses = queue.Queue()
        client.add_watch_prefix_callback(
            prefix, responses.put, start_revision=revision, prev_kv=True
        )
        while not isinstance(response := responses.get(timeout=TIMEOUT), Exception):
            for event in response.events:
                revision = event.mod_revision + 1
                yield event
        if not isinstance(response, grpc.RpcError):
            raise response
        assert response.code() == grpc.StatusCode.UNAVAILABLE, response


def expect(events, *want):
    event = next(events)
    got = (type(event), event.key, event.value, event.prev_value)
    assert got == want, f"got {got}, want {want}"


def check_kv_and_watch(client):
    first = client.put("kv/a", "1").header.revision
    events = watch(client, "kv/", first)
    expect(events, PutEvent, b"kv/a", b"1", b"")
    fail_over(client)
    assert client.replace("kv/a", "1", "2")
    assert not client.replace("kv/a", "1", "3")
    assert client.put_if_not_exists("kv/b", "4")
    assert [value for value, _ in client.get_prefix("kv/")] == [b"2", b"4"]
    assert client.delete("kv/a")
    expect(events, PutEvent, b"kv/a", b"2", b"1")
    expect(events, PutEvent, b"kv/b", b"4", b"")
    expect(events, DeleteEvent, b"kv/a", b"", b"2")

    client.compact(first + 1)
    try:
        next(watch(client, "kv/", first))
    except etcd3.exceptions.RevisionCompactedError as error:
        assert error.compacted_revision == first + 1
    else:
        raise AssertionError("a watch replayed a compacted revision")


def check_lease(client):
    granted = time.monotonic()
    long, short = client.lease(600), client.lease(4)
    client.put("lease/long", "1", lease=long)
    revision = client.put("lease/short", "2", lease=short).header.revision
    fail_over(client)
    assert [response.TTL for response in long.refresh()] == [600]
    assert long.granted_ttl == 600
    assert list(long.keys) == [b"lease/long"]
    events = watch(client, "lease/", revision + 1)
    expect(events, DeleteEvent, b"lease/short", b"", b"2")
    assert time.monotonic() - granted >= 4
    long.revoke()
    expect(events, DeleteEvent, b"lease/long", b"", b"1")
    assert short.remaining_ttl == -1


def check_lock(client):
    owner, waiter = client.lock("lock", ttl=600), client.lock("lock", ttl=600)
    assert owner.acquire()
    fail_over(client)
    assert owner.is_acquired()
    assert [response.TTL for response in owner.refresh()] == [600]
    assert not waiter.acquire(timeout=0.5)
    # etcd3 misses a release that precedes its watch. It then tries again after the timeout.
    acquired = ThreadPoolExecutor().submit(
        lambda: waiter.acquire(timeout=1) or waiter.acquire(timeout=TIMEOUT)
    )
    assert owner.release()
    assert acquired.result()
    assert waiter.is_acquired() and not owner.is_acquired()


def main():
    # etcd3 accepts one host, but gRPC resolves "ipv4:A,B,C" to the first reachable address.
    host, port = f"ipv4:{sys.argv[1]}".rsplit(":", 1)
    client = etcd3.client(
        host, port, timeout=TIMEOUT, grpc_options=[("grpc.enable_http_proxy", 0)]
    )
    check_kv_and_watch(client)
    check_lease(client)
    check_lock(client)


if __name__ == "__main__":
    main()
