"""A program loads only what it uses. Each test needs a new process."""

import subprocess
import sys

import pytest
from members import TIMEOUT

PROGRAMS = {
    "import quorate": {"quorate._client", "socket"},
    "import quorate; d = quorate.DistDict(sys.argv[1]); d['imports'] = 'v'; d['imports']": set(),
}
UNUSED = {"asyncio", "ssl", "quorate.aio", "quorate._queue.worker"}


def python(code, *arguments):
    command = [sys.executable, "-W", "error", "-c", f"import sys; {code}", *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


@pytest.mark.parametrize("code", PROGRAMS)
def test_unused_modules_are_not_loaded(members, code):
    loaded = python(f"{code}; print(*sys.modules)", ",".join(members.endpoints)).split()
    assert not (UNUSED | PROGRAMS[code]) & set(loaded)


@pytest.mark.parametrize(
    "check",
    [
        "from quorate import *; assert isinstance(Queue, type)",
        "assert set(quorate.__all__) <= set(dir(quorate))",
        "quorate.codecs.JSON, quorate.errors.Timeout",
        "import pydoc; assert 'class Election' in pydoc.plain(pydoc.render_doc(quorate))",
        "import pickle; assert pickle.loads(b'cquorate\\nEntry\\n.') is quorate.Entry",
    ],
)
def test_names_work_before_their_modules_are_loaded(check):
    python(f"import quorate; {check}")
