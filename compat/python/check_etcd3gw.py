"""Checks the Python client etcd3gw, which uses the JSON gateway, while leaders fail.

See checkClient in ../go for the protocol. etcd3gw connects to one member. It neither resumes
watches nor renews leases by itself, so this script does both.
"""

import os
import sys
import threading
import time
import traceback

import etcd3gw
import requests
from etcd3gw.exceptions import Etcd3Exception

TTL, LONG_TTL = 9, 600


def connect(address, timeout=30):
    host, port = address.split(":")
    client = etcd3gw.client(host, int(port), timeout=timeout)
    client.session.trust_env = False
    return client


def keep_alive(addresses, lease):
    """Renews a lease through each member in turn."""
    leases = [etcd3gw.Lease(lease.id, connect(address, timeout=2)) for address in addresses]
    while True:
        for lease in leases:
            try:
                lease.refresh()
            except (Etcd3Exception, requests.RequestException) as error:
                print(f"keep-alive: {error!r}", file=sys.stderr)
            time.sleep(0.5)


def fail_over_every_member(addresses):
    """Checks keys, transactions, and watches on a surviving and on the restarted member."""
    version, revision = 0, 1
    for index, address in enumerate(addresses):
        client = connect(address)
        client.put("key", "old")
        live = connect(addresses[index - 1]).watch("counter", start_revision=revision)
        print(f"fail over {address}", flush=True)
        last = int(input())
        replayed = client.watch("counter", start_revision=revision)
        for events, cancel in live, replayed:
            for want in range(version + 1, last + 1):
                kv = next(events)["kv"]
                assert int(kv["version"]) == want, f"got {kv}, want version {want}"
            cancel()
        version, revision = last, int(kv["mod_revision"]) + 1
        assert client.replace("key", "old", "new")
        assert not client.replace("key", "old", "wrong")
        assert not client.create("key", "wrong")
        assert client.get("key") == [b"new"]
        assert client.delete("key")
        assert not client.delete("key")


def check_lease(client, lease):
    """Checks that the renewed lease outlives a younger lease with the same TTL."""
    deletions, _ = client.watch_prefix("lease/", start_revision=1, filters=["NOPUT"])
    idle = client.lease(TTL)
    client.put("lease/idle", "value", lease=idle)
    assert next(deletions)["kv"]["key"] == b"lease/idle"
    assert (idle.refresh(), idle.ttl()) == (-1, -1)
    assert (lease.refresh(), lease.keys()) == (TTL, [b"lease/kept"])
    lease.revoke()
    event = next(deletions)
    assert (event["type"], event["kv"]["key"]) == ("DELETE", b"lease/kept")


def main():
    addresses = sys.argv[1].split(",")
    client = connect(addresses[0])
    assert len(client.members()) == len(addresses)
    owner, waiter = client.lock("lock", LONG_TTL), client.lock("lock", LONG_TTL)
    assert owner.acquire()
    lease = client.lease(TTL)
    client.put("lease/kept", "value", lease=lease)
    threading.Thread(target=keep_alive, args=(addresses, lease)).start()

    fail_over_every_member(addresses)

    check_lease(client, lease)
    assert owner.refresh() == LONG_TTL
    assert not waiter.acquire()
    assert owner.release()
    assert waiter.acquire()
    assert waiter.is_acquired() and not owner.is_acquired()


if __name__ == "__main__":
    # The threads of open watches would keep the process alive.
    try:
        main()
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
