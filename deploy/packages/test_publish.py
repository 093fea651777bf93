"""Tests of publishing, with a fake cargo, a fake twine and local stand-ins for the registries."""

import functools
import json
import re
import shutil
import sys
import threading
from http.server import HTTPServer, SimpleHTTPRequestHandler

import build
import publish
import pytest

REPOSITORY = "https://github.example/owner/quorate"
PROJECTS = ["quorate-server", "quorate-client"]
CRATES = [*(f"quorate-part{number}" for number in range(7)), "quorate"]

# Like the real one, this cargo stops at a published crate, and at the first refusal.
CARGO = """
import pathlib, sys
root = pathlib.Path(sys.argv[0]).parent
if sys.argv[1] == "metadata":
    print((root / "metadata").read_text())
    sys.exit()
for name in (word.split("=")[1] for word in sys.argv if word.startswith("--package=")):
    allowance, crate = int((root / "allowance").read_text()), root / "crates" / name
    if (crate / "1.2.3").exists():
        sys.exit(f"error: crate {name}@1.2.3 already exists on crates.io index")
    if allowance == 0:
        sys.exit((root / "refusal").read_text())
    (root / "allowance").write_text(str(allowance - 1))
    crate.mkdir(parents=True, exist_ok=True)
    (crate / "1.2.3").write_text("{}")
    (crate / "owners").write_text('{"users": [{"login": "Me"}]}')
    with open(root / "uploads", "a") as uploads:
        print(name, file=uploads)
"""
TWINE = """
import pathlib, sys
root = pathlib.Path(sys.argv[0]).parent
name = pathlib.Path(sys.argv[-1]).name.split("-")[0].replace("_", "-")
project = root / "pypi" / name / "json"
if project.exists():
    sys.exit(0 if "--skip-existing" in sys.argv else "File already exists")
project.parent.mkdir(parents=True)
project.write_text('{"ownership": {"roles": [{"role": "Owner", "user": "me"}]}}')
with open(root / "uploads", "a") as uploads:
    print(name, file=uploads)
"""


class Handler(SimpleHTTPRequestHandler):
    def send_error(self, code, *arguments):
        super().send_error(self.server.missing_status, *arguments)


class Registries:
    """Both registries, as files in a folder. crates.io accepts five crates before a wait."""

    def __init__(self, root, server):
        self.root = root
        self.server = server
        self.waits = 0
        self.allowance_after_wait = 1

        self.set_repository(REPOSITORY)
        self.write("allowance", "5")
        self.write("refusal", "the remote server responded with an error (status 429 Too Many…)")
        self.write("uploads", "")
        self.write("quorate_client-1.2.3-py3-none-any.whl", "")
        self.write("quorate_client-1.2.3.tar.gz", "")
        for platform in build.WHEEL_PLATFORMS.values():
            self.write(f"quorate_server-1.2.3-py3-none-{platform}.whl", "")
        for name, source in [("cargo", CARGO), ("twine", TWINE)]:
            self.write(name, f"#!{sys.executable}{source}")
            (root / name).chmod(0o755)

    def write(self, name, text):
        build.write(self.root / name, text)

    def set_repository(self, address):
        fields = {"version": "1.2.3", "source": None, "publish": None, "repository": address}
        packages = [{"name": name, **fields} for name in CRATES]
        self.write("metadata", json.dumps({"packages": packages}))

    def sleep(self, seconds):
        if seconds >= 600:
            self.waits += 1
            self.write("allowance", str(self.allowance_after_wait))

    def uploads(self):
        return (self.root / "uploads").read_text().split()


@pytest.fixture
def registries(tmp_path, monkeypatch):
    server = HTTPServer(("127.0.0.1", 0), functools.partial(Handler, directory=tmp_path))
    server.missing_status = 404
    registries = Registries(tmp_path, server)

    # No real program is on the path, and no request leaves this host.
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(publish, "CRATES_API", f"http://127.0.0.1:{server.server_port}/crates")
    monkeypatch.setattr(publish, "PYPI_API", f"http://127.0.0.1:{server.server_port}/pypi")
    monkeypatch.setattr(publish, "time", registries)
    users = ["--crates-user=me", "--pypi-user=me"]
    monkeypatch.setattr(sys, "argv", ["publish.py", *users, f"--packages={tmp_path}"])
    build.crates.cache_clear()

    threading.Thread(target=server.serve_forever, args=[0.01]).start()
    with server:
        yield registries
        server.shutdown()


def test_publishing_waits_after_each_rate_limit(registries):
    publish.main()
    assert registries.uploads() == [*PROJECTS, *CRATES]
    assert registries.waits == len(CRATES) - 5


def test_a_second_run_uploads_only_the_rest(registries):
    registries.write("refusal", "error: the connection was reset after 429 bytes")
    with pytest.raises(SystemExit, match="cargo has failed"):
        publish.main()
    assert registries.uploads() == [*PROJECTS, *CRATES[:5]]

    registries.write("allowance", "5")
    for _ in range(2):
        publish.main()
        assert registries.uploads() == [*PROJECTS, *CRATES]
    assert registries.waits == 0


def test_a_limit_that_never_ends_stops_the_script(registries):
    registries.allowance_after_wait = 0
    with pytest.raises(SystemExit, match="keeps refusing"):
        publish.main()


@pytest.mark.parametrize(
    ("path", "record"),
    [
        ("crates/quorate/owners", {"users": [{"login": "stranger"}]}),
        ("crates/quorate-part3/owners", {"users": []}),
        ("pypi/quorate-client/json", {"ownership": {"roles": [{"user": "stranger"}]}}),
        ("pypi/quorate-client/json", {"ownership": {"roles": [], "organization": "strangers"}}),
        ("pypi/quorate-client/json", {}),
        ("pypi/quorate-server/json", {"ownership": {"roles": [{"user": "stranger"}]}}),
    ],
)
def test_a_taken_name_prevents_all_uploads(registries, path, record):
    registries.write(path, json.dumps(record))
    with pytest.raises(SystemExit, match=f"{path.split('/')[1]} on .* belongs to"):
        publish.main()
    assert registries.uploads() == []


@pytest.mark.parametrize("status", [403, 429, 503])
def test_a_failed_look_up_is_no_free_name(registries, status):
    registries.server.missing_status = status
    with pytest.raises(SystemExit, match="cannot read"):
        publish.main()
    assert registries.uploads() == []


def test_a_release_needs_the_address_of_its_repository(registries):
    registries.set_repository("")
    with pytest.raises(SystemExit, match="set repository"):
        publish.main()
    assert registries.uploads() == []


@pytest.mark.parametrize("target", build.WHEEL_PLATFORMS)
def test_a_missing_wheel_prevents_all_uploads(registries, target):
    (registries.root / build.server_wheel_name(target)).unlink()
    with pytest.raises(SystemExit, match="whl is missing"):
        publish.main()
    assert registries.uploads() == []


def test_a_check_uploads_nothing(registries):
    sys.argv[-1] = "--check"
    publish.main()
    assert registries.uploads() == []


def test_the_page_on_pypi_links_to_the_files_of_its_version(registries, tmp_path):
    shutil.copy(build.ROOT / "python/README.md", tmp_path)
    shutil.copy(build.ROOT / "python/pyproject.toml", tmp_path)
    build.link_to_repository(tmp_path)

    links = re.findall(r"\]\((.*?)\)", (tmp_path / "README.md").read_text())
    assert links
    for link in links:
        path = link.removeprefix(f"{REPOSITORY}/blob/v1.2.3/").partition("#")[0]
        assert link.startswith("https://") and (build.ROOT / path).is_file()

    project = (tmp_path / "pyproject.toml").read_text()
    assert f'name = "{build.PYTHON_NAME}"' in project
    assert f'Repository = "{REPOSITORY}"' in project


@pytest.mark.parametrize(
    ("cargo", "python"),
    [("1.2.3", "1.2.3"), ("1.2.3-rc.1", "1.2.3rc1"), ("1.2.3-beta.2", "1.2.3b2")],
)
def test_a_wheel_has_pythons_spelling_of_the_version(monkeypatch, cargo, python):
    monkeypatch.setattr(build, "version", lambda: cargo)
    assert build.python_stem() == f"quorate_client-{python}"
    assert build.server_wheel_name("aarch64-apple-darwin").startswith(f"quorate_server-{python}-")
