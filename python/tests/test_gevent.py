"""gevent replaces sockets and threads, sometimes late, and its greenlets survive a fork."""

import subprocess
import sys

import pytest
from members import TIMEOUT
from test_security import secured  # noqa: F401

PATCH = "from gevent import monkey; monkey.patch_all()\n"

PRELUDE = """
import os, subprocess, sys, gevent
from quorate import Cluster, DistDict, Queue

endpoint, certs, prefix = sys.argv[1:]
cluster = Cluster(endpoint, certs=certs, timeout=60)
d = DistDict(cluster, prefix=prefix)
d["a"] = "1"
parent = os.getpid()
"""

#: gunicorn's --preload patches after the program has made its first calls.
LATE_PATCH = f"""{PRELUDE}
mirror = d.mirror()
{PATCH}
readers = [gevent.spawn(lambda: [d["a"] for _ in range(50)]) for _ in range(4)]
assert [reader.get() for reader in readers] == [["1"] * 50] * 4
mirror.close()
"""

#: The mirror starts a thread in each child, which lets the other greenlets run before the exec.
SUBPROCESSES = f"""{PATCH}{PRELUDE}
mirror = d.mirror()
errors, report = os.pipe()

def read():
    while True:
        try:
            d["a"]
        except Exception as error:
            os.write(report, repr(error).encode())
            return

for _ in range(4):
    gevent.spawn(read)
for _ in range(10):
    d["a"]
    subprocess.run(["true"], check=True)

os.write(report, b".")
assert (text := os.read(errors, 1000)) == b".", text
"""

#: The child outlasts the interval in which a worker checks whether it has ended.
FORKING_HANDLER = f"""{PATCH}{PRELUDE}
def handle(job):
    if os.fork() == 0:
        gevent.sleep(1.5)
        os._exit(0)
    d["status"] = str(os.wait()[1])

queue = Queue(cluster, prefix)
queue.put(1)
queue.work(handle, until_empty=True)
if os.getpid() != parent:
    os._exit(1)
assert d["status"] == "0"
"""


@pytest.mark.parametrize(
    "source", [LATE_PATCH, SUBPROCESSES, FORKING_HANDLER], ids=["late", "subprocess", "handler"]
)
def test_a_program_works_with_tls(secured, prefix, source):  # noqa: F811
    arguments = [secured.member.endpoint, str(secured.pki / "root"), prefix]
    subprocess.run([sys.executable, "-c", source, *arguments], check=True, timeout=2 * TIMEOUT)
