"""Tests that a time to live is a deadline."""

from members import TIMEOUT, Members, wait_for

from quorate import DistDict

HOUR = 3600


def test_a_restart_extends_no_ttl(program, tmp_path):
    members = Members(program, tmp_path, count=1)
    try:
        members.start()
        with DistDict(members.endpoints, timeout=TIMEOUT) as d:
            d.set("set", "", ttl=HOUR)
            d.setdefault("setdefault", "", ttl=HOUR)
            d.compare_and_set("compare_and_set", "", None, ttl=HOUR)
            d.increment("increment", ttl=HOUR)
            d.set("keep_ttl", "old", ttl=HOUR)
            wait_for(lambda: d.ttl("keep_ttl") < HOUR - 3)
            d.set("keep_ttl", "new", keep_ttl=True)

            members.stop()
            members.start()
            assert [key for key in d if d.ttl(key) >= HOUR - 2] == []
    finally:
        members.stop()
