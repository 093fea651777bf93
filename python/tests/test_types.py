"""A type checker infers the types that `typed.py` asserts."""

import subprocess
import sys
from pathlib import Path


def test_mypy_infers_the_asserted_types(tmp_path):
    command = [sys.executable, "-m", "mypy", "--cache-dir", tmp_path, "src", "tests/typed.py"]
    checked = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, text=True)
    assert checked.returncode == 0, checked.stdout + checked.stderr
