#!/usr/bin/env python3
"""Checks the packages that build.py has written. On Linux, this needs root and an x86-64 host."""

import argparse
import base64
import contextlib
import json
import os
import re
import shutil
import socket
import stat
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
import zipfile
import zlib
from pathlib import Path

sys.dont_write_bytecode = True

import build
from build import HOST, IS_LINUX, LINUX, MACOS, OUTPUT, require, run, say, version

# The time for any one event. It suits an unoptimised binary under emulation.
WAIT_SECONDS = 180
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
BALLAST = "x" * 2**20
DOCUMENTS = ["THIRD-PARTY-NOTICES", "RUST-NOTICES.html"]


def expect(condition, text):
    if not condition:
        sys.exit(f"Error: expected {text}")


def free_url():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


def is_listening(url):
    with socket.socket() as caller:
        return caller.connect_ex(("127.0.0.1", int(url.rpartition(":")[2]))) == 0


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Member:
    """A running member. Its log is printed if a check fails."""

    def __init__(self, command, url, environment=None):
        self.url, self.log = url, tempfile.TemporaryFile("w+")
        words = [shutil.which(command[0]), *command[1:]]
        # Most real members use the threaded runtime. Two cores would give them the other one.
        variables = {"TOKIO_WORKER_THREADS": "3", **(environment or {})}
        self.process = subprocess.Popen(words, env=variables, stderr=self.log)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        self.process.kill()
        self.process.wait()
        if failure:
            self.log.seek(0)
            print(f"The log of {self.url} ends with:", "".join(self.log.readlines()[-20:]), sep="\n")

    def wait_for(self, description, attempt):
        """Repeats a call until it returns a true value."""
        deadline, outcome = time.monotonic() + WAIT_SECONDS, None
        while self.process.poll() is None and time.monotonic() < deadline:
            try:
                if outcome := attempt():
                    return outcome
            except OSError as error:
                outcome = error
            time.sleep(0.1)
        sys.exit(f"Error: expected {description} at {self.url}; the last result was {outcome}")

    def call(self, method, **request):
        def attempt():
            with HTTP.open(f"{self.url}/v3/{method}", json.dumps(request).encode(), 30) as response:
                return json.load(response)

        return self.wait_for(f"a response to {method}", attempt)

    def metric(self, name):
        with HTTP.open(f"{self.url}/metrics", timeout=30) as response:
            return float(re.search(rf"^{name} (\S+)", response.read().decode(), re.M)[1])

    def put(self, key, value):
        return int(self.call("kv/put", key=encode(key), value=encode(value))["header"]["revision"])

    def check_put(self):
        self.put("greeting", "hello")
        pairs = self.call("kv/range", key=encode("greeting"))["kvs"]
        expect(pairs[0]["value"] == encode("hello"), "the value of the put")

    def stop(self):
        self.process.terminate()
        expect(self.process.wait(WAIT_SECONDS) == 0, "status 0 after SIGTERM")


def serve(command, environment, supervisor=None):
    """Checks that a command runs a single member. Only its ports differ from the environment."""
    url, peer = free_url(), free_url()
    expect("QUORATE_LISTEN_PEER_URLS" not in environment, "no setting that opens the peer port")
    ports = {"QUORATE_LISTEN_CLIENT_URLS": url, "QUORATE_LISTEN_PEER_URLS_DEFAULT": peer}
    with Member(command, url, {**environment, **ports}) as member:
        if supervisor:
            expect(supervisor.recv(100) == b"READY=1", "the notification READY=1")
        member.check_put()
        expect(not is_listening(peer), "a closed peer port")
        member.stop()


def unpack(work, processor, system=LINUX):
    name = f"quorate-{version()}-{processor}-{system}"
    run("tar", "-C", work, "-xf", OUTPUT / f"{name}.tar.gz")
    return work / name


def expect_files(folder, names):
    for name in names:
        expect((folder / name).is_file() and (folder / name).stat().st_size, f"the file {name}")


def expect_documents(folder, licence):
    """Checks the licences, and every page that the program or an alert refers to."""
    sources = ["crates/*/src/*", "deploy/helm"]
    pages = run("git", "grep", "-ohE", r"docs/[a-z0-9/-]+\.md", "--", *sources).split()
    expect_files(folder, [licence, *DOCUMENTS, "docs/README.md", *pages])


def expect_private(file):
    expect(stat.S_IMODE(file.stat().st_mode) == 0o600, f"the mode 0600 of {file.name}")


def check_archive(work):
    """The checksums match, and the archive holds a complete installation of this commit."""
    run("shasum", "--algorithm=256", "--check", "SHA256SUMS", cwd=OUTPUT)
    listed = {"SHA256SUMS", *(OUTPUT / "SHA256SUMS").read_text().split()[1::2]}
    expect(listed == set(os.listdir(OUTPUT)), "a checksum of each package")
    prefix = unpack(work, HOST, LINUX if IS_LINUX else MACOS)
    expect_files(prefix / "share", ["man/man1/quorate-serve.1", *build.COMPLETIONS.values()])
    expect_documents(prefix / "share/doc/quorate", "LICENSE")
    notices = (prefix / "share/doc/quorate" / DOCUMENTS[0]).read_text(encoding="utf-8")
    for owner in ["Tokio Contributors", "OpenSSL", "Microsoft Corporation, Daan Leijen"]:
        expect(owner in notices, f"a notice of {owner}")
    line = f"quorate {version()} ({run('git', 'rev-parse', 'HEAD')[:12]})\n"
    expect(run(prefix / "bin/quorate", "--version").startswith(line), f"the version {line}")
    serve([prefix / "bin/quorate", "serve", f"--data-dir={work}/data"], {})


def check_crates(work):
    """The binary of each processor lists its crates, in the section that scanners read."""
    run("rustup", "--quiet", "component", "add", "llvm-tools")
    system, section = (LINUX, ".dep-v0") if IS_LINUX else (MACOS, "__DATA,.dep-v0")
    for processor in build.PROCESSORS:
        binary, dump = unpack(work, processor, system) / "bin/quorate", work / processor
        build.run_llvm("objcopy", f"--dump-section={section}={dump}", binary, work / "copy")

        packages = json.loads(zlib.decompress(dump.read_bytes()))["packages"]
        listed = {(it["name"], it["version"]) for it in packages}
        missing = build.linked_crates(f"{processor}-{system}") - listed
        expect(not missing, f"these crates in the list for {processor}: {sorted(missing)}")


def check_wheels(work: Path) -> None:
    """The server's wheels have the binaries of the archives, and pip installs one that serves."""
    system = LINUX if IS_LINUX else MACOS
    stem = f"quorate_server-{build.python_version()}"
    for processor in build.PROCESSORS:
        name = build.server_wheel_name(f"{processor}-{system}")
        expect_files(OUTPUT, [name])
        binary = (unpack(work, processor, system) / "bin/quorate").read_bytes()
        with zipfile.ZipFile(OUTPUT / name) as wheel:
            expect(wheel.read(f"{stem}.data/scripts/quorate") == binary, f"that binary in {name}")

    # pip must choose among the wheels by their tags.
    environment = work / "environment"
    run(sys.executable, "-m", "venv", environment)
    sources = ["--no-index", f"--find-links={OUTPUT}"]
    run(environment / "bin/pip", "install", "--quiet", *sources, build.SERVER_NAME)
    expect_documents(environment / "share/doc/quorate", "LICENSE")
    serve([environment / "bin/quorate", "serve", f"--data-dir={work}/data"], {})


def check_sources(_work):
    """The client, the crates and the chart have their names, the version and the licence."""
    licence = (build.ROOT / "LICENSE").read_bytes()
    stem = f"quorate_client-{build.python_version()}"
    expect_files(OUTPUT, [f"{stem}-py3-none-any.whl", f"{stem}.tar.gz"])
    with zipfile.ZipFile(OUTPUT / f"{stem}-py3-none-any.whl") as wheel:
        found = wheel.read(f"{stem}.dist-info/licenses/LICENSE")
        expect(found == licence, "the licence in the wheel")
        expect("quorate/__init__.py" in wheel.namelist(), "the module quorate in the wheel")
    folders = [f"{name}-{version()}" for name in build.published_crates()]
    files = {f"{folder}.crate": folder for folder in folders}
    for file, folder in {**files, f"quorate-{version()}.tgz": "quorate"}.items():
        with tarfile.open(OUTPUT / file) as tar:
            expect(tar.extractfile(f"{folder}/LICENSE").read() == licence, f"the licence in {file}")


def check_updates(work):
    """Debian has no security update for a package in the image."""
    sources = {f"{build.DEBIAN_SUITE}-security": build.DEBIAN_SECURITY_MIRROR}
    for architecture in build.PROCESSORS.values():
        root, _ = unpack_image(work, architecture)
        options = build.fetch_debian_index(work / architecture, architecture, sources)
        for name in build.IMAGE_PACKAGES:
            record = (root / "var/lib/dpkg/status.d" / name).read_text()
            shipped = re.search(r"^Version: (\S+)", record, re.M)[1]
            for line in run("apt-cache", *options, "madison", name).splitlines():
                update = line.split("|")[1].strip()
                comparison = subprocess.run(["dpkg", "--compare-versions", shipped, "ge", update])
                expect(comparison.returncode == 0, f"{name} {update} instead of {shipped}")


def check_static(work):
    """The binary serves in a root that contains nothing else."""
    build.install(unpack(work, HOST) / "bin/quorate", work / "root/quorate", 0o755)
    serve(["chroot", work / "root", "/quorate", "serve"], {})


def check_debian(work):
    """The package installs in a fresh Debian, and the command of its unit serves."""
    require("debootstrap")
    root, package = work / "root", f"quorate_{version().replace('-', '~')}_amd64.deb"
    options = ["--variant=minbase", "--include=systemd"]
    run("debootstrap", *options, build.DEBIAN_SUITE, root, build.DEBIAN_MIRROR)
    shutil.copy(OUTPUT / package, root)
    run("chroot", root, "dpkg", "--install", package)
    expect_documents(root / "usr/share/doc/quorate", "copyright")
    expect_private(root / "etc/default/quorate")
    analyse = ["chroot", root, "systemd-analyze"]
    warnings = run(*analyse, "verify", "--man=no", "quorate.service", stderr=subprocess.STDOUT)
    expect("quorate.service" not in warnings, f"a valid unit, but: {warnings}")
    # The exposure ranges from 0 to 100. A service without restrictions has about 90.
    run(*analyse, "security", "--offline=true", "--threshold=20", "quorate.service")

    # These steps stand in for systemd, which does not run in a chroot.
    text = (root / "usr/lib/systemd/system/quorate.service").read_text()
    unit = dict(re.findall(r"^(\w+)=(.*)", text, re.M))
    user, state = unit["User"], f"/var/lib/{unit['StateDirectory']}"
    run("chroot", root, "install", "-d", "-o", user, "-m", unit["StateDirectoryMode"], state)
    settings = unit["Environment"] + "\n" + (root / unit["EnvironmentFile"][2:]).read_text()
    command = ["chroot", f"--userspec={user}:{user}", root, "/usr/bin/env", "-C"]
    command += [unit["WorkingDirectory"], *unit["ExecStart"].split()]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(f"\0{work}")
        supervisor.settimeout(WAIT_SECONDS)
        environment = dict(re.findall(r"^(\w+)=(.*)", settings, re.M))
        serve(command, {**environment, "NOTIFY_SOCKET": f"@{work}"}, supervisor)

    # An upgrade keeps the settings. A purge keeps the data.
    build.write(root / "etc/default/quorate", "QUORATE_NAME=n1\n")
    run("chroot", root, "dpkg", "--install", package)
    expect((root / "etc/default/quorate").read_text() == "QUORATE_NAME=n1\n", "the same settings")
    run("chroot", root, "dpkg", "--purge", "quorate")
    expect((root / state[1:] / "data/member").is_dir(), "the data after a purge")


def unpack_image(work, architecture, suffix=""):
    """Returns a new root directory with the layers of an image, and the image's configuration."""
    work = Path(tempfile.mkdtemp(dir=work))
    run("tar", "-C", work, "-xf", OUTPUT / f"quorate-{version()}-image{suffix}.tar")

    def path(descriptor):
        return work / "blobs" / descriptor["digest"].replace(":", "/")

    def read(descriptor):
        return json.loads(path(descriptor).read_text())

    (index,) = json.loads((work / "index.json").read_text())["manifests"]
    manifests = {it["platform"]["architecture"]: read(it) for it in read(index)["manifests"]}
    root, manifest = work / "root", manifests[architecture]
    root.mkdir()
    for layer in manifest["layers"]:
        run("tar", "-C", root, "--numeric-owner", "-xf", path(layer))
    return root, read(manifest["config"])["config"]


def check_image(work):
    """The entry point of each processor's image serves from the unpacked layers, without root."""
    require("qemu-aarch64-static")
    for architecture, emulator in [("amd64", []), ("arm64", ["/qemu"])]:
        root, config = unpack_image(work, architecture)
        expect_documents(root / "usr/share/doc/quorate", "LICENSE")
        if emulator:
            shutil.copy(shutil.which("qemu-aarch64-static"), root / "qemu")
        expect(re.fullmatch(r"[1-9]\d*:[1-9]\d*", config["User"]), "a numeric user other than root")
        enter = ["chroot", f"--userspec={config['User']}", root, *emulator]
        environment = dict(variable.split("=", 1) for variable in config["Env"])
        script = ["/bin/sh", "-c", f"PATH={environment['PATH']}; command -v quorate"]
        expect(run(*enter, *script).split() == config["Entrypoint"], "a shell that finds quorate")
        environment["QUORATE_LISTEN_METRICS_URLS"] = free_url()
        serve([*enter, *config["Entrypoint"], *config["Cmd"]], environment)


class Container:
    """The x86-64 image in a chroot, with /proc and with an optional volume at one path."""

    def __init__(self, work, suffix="", user=None, volume=None):
        self.root, config = unpack_image(work, "amd64", suffix)
        self.url, self.entry = free_url(), config["Entrypoint"]
        self.variables = dict(variable.split("=", 1) for variable in config["Env"])
        self.variables["ETCD_LISTEN_CLIENT_URLS"] = self.url
        self.variables["ETCD_LISTEN_PEER_URLS"] = free_url()
        (self.root / "proc").mkdir(exist_ok=True)
        script = f"mount -t proc proc {self.root}/proc"
        if volume:
            (self.root / volume).mkdir(parents=True, exist_ok=True)
            script += f" && mount --bind {self.root / volume} {self.root / volume}"
        chroot = [shutil.which("chroot"), f"--userspec={user or config['User']}", self.root]
        self.enter = ["unshare", "--mount", "sh", "-c", f'{script} && exec "$@"', "sh", *chroot]

    def serve(self, command, data_dir, *checks):
        """Checks that a command stores its data in this directory, and passes these checks."""
        with Member([*self.enter, *command], self.url, self.variables) as member:
            member.check_put()
            for check in checks:
                run(*self.enter, *check, env=self.variables)
            member.stop()
        expect((self.root / data_dir / "member/snap/db").is_dir(), f"the data in /{data_dir}")


def check_dropin(work):
    """The images take the commands, variables, volumes and users of other deployments."""
    # Compose passes the command to the entry point. A manifest of kubeadm replaces both.
    for has_entry in [True, False]:
        it = Container(work, "-root", volume="etcd")
        command = [*(it.entry if has_entry else []), "etcd", "--data-dir", "/etcd"]
        etcdctl = ["etcdctl", "--endpoints", it.url]
        save = [*etcdctl, "snapshot", "save", f"/etcd/{has_entry}.db"]
        status = ["etcdutl", "snapshot", "status", save[-1]]
        it.serve(command, "etcd", [*etcdctl, "endpoint", "health"], save, status)

    it = Container(work, volume="bitnami/etcd")
    it.serve([*it.entry, "serve"], "bitnami/etcd/data", ["quorate", "probe"])

    # OpenShift chooses the user.
    it = Container(work, user="1000123:0")
    it.serve([*it.entry, "serve"], "var/lib/quorate/data")

    it = Container(work, volume="etcd")
    command = [*map(str, it.enter), "etcd", "--data-dir=/etcd"]
    done = subprocess.run(command, env=it.variables, capture_output=True, text=True, check=False)
    for text in ["runs as user 65532", "belongs to user 0", "chown"]:
        expect(text in done.stderr, f"'{text}' in the error for root's volume: {done.stderr}")


class Isolated(Container):
    """A container with its own network, so that the image keeps its default addresses."""

    def __init__(self, work: Path, suffix: str = "", volume: str | None = None) -> None:
        super().__init__(work, suffix, volume=volume)
        del self.variables["ETCD_LISTEN_CLIENT_URLS"], self.variables["ETCD_LISTEN_PEER_URLS"]
        script = f'{shutil.which("ip")} link set lo up && exec "$@"'
        self.isolate = ["unshare", "--net", "sh", "-c", script, "sh"]

        # A container engine provides this file. Without it, `localhost` has no address.
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n")

    def start(self, command: list[str], **variables: str) -> Member:
        words = [*self.isolate, *self.enter, *self.entry, *command]
        return Member(words, "the default address", {**self.variables, **variables})

    def client(self, member: Member, *words: str) -> str | None:
        """Runs a client command in the member's network. Returns its output, unless it fails."""
        enter = ["nsenter", "--net", f"--target={member.process.pid}", "chroot", self.root]
        command = [*enter, *self.entry, *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.stdout if done.returncode == 0 else None

    def expect_writers(self, member: Member, allowed: list[str], denied: list[list[str]]) -> None:
        """Checks that a client can write with the `allowed` flags, and with none of `denied`."""
        member.wait_for("the start", lambda: "ready to serve" in read_log(member))
        expect(self.client(member, *allowed, "put", "k", "v"), f"a write with {allowed}")
        for flags in denied:
            expect(not self.client(member, *flags, "put", "k", "v"), f"no write with {flags}")


def read_log(member: Member) -> str:
    """Returns the log so far, without moving the position at which the member writes."""
    return os.pread(member.log.fileno(), 2**20, 0).decode(errors="replace")


def check_access(work: Path) -> None:
    """At its default address, the image admits only the writers that its user has chosen."""
    require("ip", "nsenter")

    # Only a listener on all addresses is reached at this one, as it would be from the network.
    outside = ["--endpoints=127.0.0.2:2379"]

    it = Isolated(work)
    with it.start(["serve"]) as member:
        expect(member.process.wait(WAIT_SECONDS) == 1, "no start without settings")
        for way in ["QUORATE_ROOT_PASSWORD", "QUORATE_CERTS", "ALLOW_NONE_AUTHENTICATION=yes"]:
            expect(way in read_log(member), f"{way} in the error")

    # Once the directory has data, the member listens as before.
    for variables in [{"ALLOW_NONE_AUTHENTICATION": "yes"}, {}]:
        with it.start(["serve"], **variables) as member:
            it.expect_writers(member, outside, [])
            member.stop()

    it = Isolated(work)
    with it.start(["serve"], QUORATE_ROOT_PASSWORD="secret") as member:
        strangers = [outside, [*outside, "--user=root:guess"]]
        it.expect_writers(member, [*outside, "--user=root:secret"], strangers)

    it = Isolated(work)
    run("chroot", it.root, *it.entry, "certs", "create", "default=127.0.0.2")
    run("chown", "-R", "65532", it.root / "certs")
    files = {"CERT_FILE": "server.crt", "KEY_FILE": "server.key", "TRUSTED_CA_FILE": "ca.crt"}
    variables = {f"QUORATE_{name}": f"/certs/default/{file}" for name, file in files.items()}
    with it.start(["serve"], **variables) as member:
        strangers = [outside, [*outside, "--cacert=/certs/root/ca.crt"]]
        it.expect_writers(member, [*outside, "--certs=/certs/root"], strangers)

    # etcd has listened only on localhost. That holds for both commands, also after the import.
    for command in ["etcd", "serve"]:
        it = Isolated(work, "-root", volume="var/lib/etcd")
        fill_with_etcd(it.root / "var/lib/etcd")
        for _ in range(2):
            with it.start([command]) as member:
                it.expect_writers(member, [], [outside])
                expect(it.client(member, "get", "old") == "old\nvalue\n", "the key of etcd")
                member.stop()


def fill_with_etcd(volume: Path) -> None:
    """Lets etcd write one key, with the working directory that it has in its own image."""
    run("compat/run", "build")
    url = free_url()
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    etcd = ["env", f"--chdir={volume}", build.ROOT / "target/etcd/etcd", *flags]
    with Member([*etcd, f"--listen-peer-urls={free_url()}"], url) as member:
        member.put("old", "value")
        member.process.terminate()
        member.process.wait(WAIT_SECONDS)


def check_arm64(work):
    """Three ARM64 members survive a crash. Snapshots pass between both processors."""
    require("qemu-aarch64-static")
    arm = ["qemu-aarch64-static", unpack(work, "aarch64") / "bin/quorate"]
    x86 = [unpack(work, "x86_64") / "bin/quorate"]
    urls = [(free_url(), free_url()) for _ in range(3)]
    founders = ",".join(f"n{number}={peer}" for number, (_, peer) in enumerate(urls))
    values = {}

    def start(number, program):
        client, peer = urls[number]
        flags = f"""serve --name=n{number} --data-dir={work}/n{number} --initial-cluster={founders}
            --listen-client-urls={client} --listen-peer-urls={peer} --election-timeout=3s
            --snapshot-log-bytes=8000000 --snapshot-trailing-bytes=0"""
        return stack.enter_context(Member([*program, *flags.split()], client))

    def put(member):
        key, value = f"key/{len(values):05}", os.urandom(8192).hex()
        values[key] = value
        return member.put(key, value)

    def compare():
        revision = put(members[0])
        for member in members:
            pairs = member.call("kv/range", key=encode("key/"), range_end=encode("key0"))["kvs"]
            expect([it["value"] for it in pairs] == [*map(encode, values.values())], "all values")
        hashes = {it.call("maintenance/hashkv", revision=revision)["hash"] for it in members}
        expect(len(hashes) == 1, f"equal hashes, but they are {hashes}")

    def restart(number, program):
        members[number].stop()
        members[number] = start(number, program)

    def await_own_snapshot(member):
        """Writes until the member has a snapshot of all earlier writes."""
        member.call("kv/compaction", revision=put(member))
        index = member.metric("quorate_raft_commit_index")
        member.wait_for(
            "a snapshot of its own",
            lambda: member.put("ballast", BALLAST)
            and member.metric("quorate_snapshot_index") > index,
        )

    def start_from_snapshot(number, program):
        member = members[number] = start(number, program)
        member.wait_for("a snapshot", lambda: member.metric("quorate_snapshots_installed_total"))
        compare()

    with contextlib.ExitStack() as stack:
        members = [start(number, arm) for number in range(3)]
        compare()
        leader = [member.metric("etcd_server_is_leader") for member in members].index(1)
        members[leader].process.kill()
        members[leader].process.wait()
        put(members[leader - 1])
        members[leader] = start(leader, arm)
        compare()

        # From x86-64 to ARM64. The ballast fills several segments of the log, which are deleted.
        restart(1, x86)
        restart(2, x86)
        members[0].stop()
        for _ in range(100):
            members[1].put("ballast", BALLAST)
        for member in members[1:]:
            await_own_snapshot(member)
        start_from_snapshot(0, arm)

        # From ARM64 to x86-64.
        restart(1, arm)
        for member in members[:2]:
            await_own_snapshot(member)
        members[2].stop()
        shutil.rmtree(work / "n2")
        start_from_snapshot(2, x86)


def check_macos(_work):
    """The product compiles for macOS. Linking would need Apple's SDK."""
    build.install_python_tools()
    for target in (f"{processor}-{MACOS}" for processor in build.PROCESSORS):
        run("rustup", "--quiet", "target", "add", target)
        options = ["--locked", "--package=quorate", "--target", target]
        run("cargo-zigbuild", "clippy", *options, "--", "--deny=warnings")


def main():
    checks = {name[6:]: it for name, it in globals().items() if name.startswith("check_")}
    listing = "\n".join(f"  {name:8} {check.__doc__}" for name, check in checks.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"checks:\n{listing}")
    parser.formatter_class = argparse.RawTextHelpFormatter
    parser.add_argument("check", nargs="*", help="the checks to run [default: all]")
    available = list(checks) if IS_LINUX else ["archive", "crates", "wheels"]
    names = parser.parse_args().check or available
    for name in set(names) - set(checks):
        parser.error(f"'{name}' is not a check; use one of: {', '.join(checks)}")
    if {"static", "debian", "image", "dropin", "access"} & set(names) and os.geteuid() != 0:
        sys.exit("Error: chroot needs root; run this command as root, or name other checks")
    if names != ["macos"] and not (OUTPUT / "SHA256SUMS").exists():
        sys.exit(f"Error: {OUTPUT} has no packages; run deploy/packages/build.py")
    os.umask(0o022)
    for name in names:
        started = time.monotonic()
        with tempfile.TemporaryDirectory() as work:
            checks[name](Path(work))
        say(f"{name}: ok after {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
