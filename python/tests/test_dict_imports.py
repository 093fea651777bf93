"""A program that only reads and writes keys does not load the package's other features."""

import subprocess
import sys

PROGRAM = """
import sys
from quorate import DistDict

with DistDict(sys.argv[1], prefix=sys.argv[2]) as d:
    d["a"] = "1"
    d.set("b", d["a"], ttl=30)
    d.increment("a")
print(*sys.modules)
"""


def test_single_keys_need_no_worker_lock_or_watch(members, prefix):
    command = [sys.executable, "-c", PROGRAM, ",".join(members.endpoints), prefix]
    loaded = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    unwanted = {"asyncio", "quorate._locks", "quorate._queue.worker", "quorate._watch"}
    assert not unwanted.intersection(loaded)
