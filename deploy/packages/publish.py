#!/usr/bin/env python3
"""Publishes the Python packages on PyPI, and the crates on crates.io.

An upload cannot be undone, so the script first checks that each name is free or yours. It skips
what is already published, so you can run it again after any failure.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True

import build  # noqa: E402

CRATES_API = "https://crates.io/api/v1/crates"
PYPI_API = "https://pypi.org/pypi"
# crates.io allows one request to its API in each second.
REQUEST_PAUSE_SECONDS = 1
REQUEST_TIMEOUT_SECONDS = 60
# After the first five new crates, crates.io accepts one in ten minutes.
RATE_LIMIT_SECONDS = 600
# After this many attempts in a row without an upload, another limit must apply.
FUTILE_ATTEMPTS_MAX = 6
# Cargo has no exit status for a rate limit.
RATE_LIMITED = re.compile(r"\b(status|got) 429\b")


def look_up(url: str) -> Any:
    """Returns a registry's record, or None if it has none. Any other answer ends the script."""
    time.sleep(REQUEST_PAUSE_SECONDS)
    headers = {"User-Agent": f"quorate's publish.py ({build.repository()})"}
    request = urllib.request.Request(url, headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_SECONDS) as response:
            return json.load(response)
    except (OSError, ValueError) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()
            if error.code == 404:
                return None
        sys.exit(f"Error: cannot read {url}: {error}; run this command again later")


def taken_names(crates_user: str, pypi_user: str) -> list[str]:
    """Describes each name that exists, and does not belong to these users."""
    taken = []

    def check(name: str, user: str, owners: list[str]) -> None:
        if user.lower() not in (owner.lower() for owner in owners):
            taken.append(f"{name} belongs to {', '.join(owners) or 'somebody else'}")

    for name in [build.PYTHON_NAME, build.SERVER_NAME]:
        if (project := look_up(f"{PYPI_API}/{name}/json")) is not None:
            ownership = project.get("ownership", {})
            owners = [role["user"] for role in ownership.get("roles", [])]
            if ownership.get("organization"):
                owners.append(ownership["organization"])
            check(f"{name} on PyPI", pypi_user, owners)

    for name in build.published_crates():
        if (crate := look_up(f"{CRATES_API}/{name}/owners")) is not None:
            check(f"{name} on crates.io", crates_user, [user["login"] for user in crate["users"]])
    return taken


def unpublished(names: list[str]) -> list[str]:
    """Returns the crates that lack this version on crates.io."""
    return [name for name in names if look_up(f"{CRATES_API}/{name}/{build.version()}") is None]


def run_cargo_publish(names: list[str], options: list[str]) -> bool:
    """Publishes crates in the order of their dependencies. Returns false after a rate limit."""
    command = ["cargo", "publish", "--locked", *options, *(f"--package={name}" for name in names)]
    is_limited = False
    with subprocess.Popen(command, cwd=build.ROOT, stderr=subprocess.PIPE, text=True) as cargo:
        for line in cargo.stderr or []:
            print(line, end="", file=sys.stderr)
            is_limited = is_limited or bool(RATE_LIMITED.search(line))

    if cargo.returncode and not is_limited:
        sys.exit("Error: cargo has failed; correct the cause above, and run this command again")
    return cargo.returncode == 0


def publish_crates() -> None:
    """Publishes the missing crates. Cargo itself neither waits nor skips a published crate."""
    remaining = unpublished(build.published_crates())
    options: list[str] = []
    futile_attempts = 0

    while remaining and not run_cargo_publish(remaining, options):
        # Cargo has compiled all crates before its first upload.
        options = ["--no-verify"]

        attempted = remaining
        remaining = unpublished(attempted)
        futile_attempts = futile_attempts + 1 if remaining == attempted else 0
        if futile_attempts == FUTILE_ATTEMPTS_MAX:
            sys.exit(
                "Error: crates.io keeps refusing uploads; run this command again at the time"
                " that it names above, or ask help@crates.io for a higher limit"
            )

        build.say(f"{len(remaining)} crates remain; waiting {RATE_LIMIT_SECONDS} s for crates.io")
        time.sleep(RATE_LIMIT_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--crates-user", required=True, help="your login on crates.io")
    parser.add_argument("--pypi-user", required=True, help="your user or organization on PyPI")
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("--check", action="store_true", help="only check the names")
    action.add_argument("--packages", type=Path, help="the folder with the files of the release")
    arguments = parser.parse_args()

    if not build.repository():
        sys.exit("Error: the registries' pages would have dead links; set repository in Cargo.toml")
    if taken := taken_names(arguments.crates_user, arguments.pypi_user):
        advice = "Error: these names are taken; correct your user names, or rename the packages:"
        sys.exit("\n  ".join([advice, *taken]))
    build.say("each name is free or yours")
    if arguments.check:
        return

    build.require("twine")
    stem = build.python_stem()
    client = [arguments.packages / f"{stem}{suffix}" for suffix in ["-py3-none-any.whl", ".tar.gz"]]
    server = [arguments.packages / build.server_wheel_name(it) for it in build.WHEEL_PLATFORMS]
    for file in [*server, *client]:
        if not file.is_file():
            sys.exit(f"Error: {file} is missing; download the draft of the release")

    # PyPI may refuse even a free name, if it resembles another. No crate is public at that point.
    # The server comes first, so that the client's extra never requires a name that others can take.
    for files in [server, client]:
        build.run("twine", "upload", "--skip-existing", *files, cwd=None, stdout=None)
    publish_crates()
    build.say(f"version {build.version()} is on PyPI and crates.io")


if __name__ == "__main__":
    main()
