"""Tests that a time to live is a deadline."""

from members import TIMEOUT, Members, wait_for

from quorate import Cluster, DistDict

HOUR = 3600


def test_a_restart_extends_no_ttl(program, tmp_path):
    members = Members(program, tmp_path, count=1)
    try:
        members.start()
        with Cluster(members.endpoints, timeout=TIMEOUT) as cluster:
            d = DistDict(cluster)
            lease = cluster.call("POST", "/lease", body={"ttl": HOUR}).body["lease"]
            d.set("set", "", ttl=HOUR)
            d.setdefault("setdefault", "", ttl=HOUR)
            d.compare_and_set("compare_and_set", "", None, ttl=HOUR)
            d.transact(set={"transact": ""}, ttl=HOUR)
            d.increment("increment", ttl=HOUR)
            d.set("keep_ttl", "old", ttl=HOUR)
            wait_for(lambda: d.ttl("keep_ttl") < HOUR - 3)
            d.set("keep_ttl", "new", keep_ttl=True)

            members.stop()
            members.start()

            # The plain lease has its full time again. A new leader applies the deadlines shortly
            # after it begins to serve.
            def is_each_key_older():
                longest = max(d.ttl(key) for key in d)
                return longest + 2 <= cluster.call("GET", f"/lease/{lease}").body["ttl"]

            wait_for(is_each_key_older)
    finally:
        members.stop()
