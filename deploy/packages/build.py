#!/usr/bin/env python3
"""Builds the packages of a release into target/packages.

On Linux, it builds all of them except those for macOS. On macOS, it builds only those.

The binary for the processor of a Linux host gets profile-guided optimisation (PGO): an instrumented
binary runs a training load, and the compiler then builds it again with the recorded profile.
"""

import argparse
import functools
import gzip
import hashlib
import json
import os
import platform
import re
import shutil
import string
import subprocess
import sys
import tarfile
import tempfile
import urllib.parse
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
OUTPUT = TARGET / "packages"
TOOLS = TARGET / "packages-tools"
# The result of --binary-only, for the long checks and the benchmarks.
SHIPPED = TARGET / "shipped/quorate"
TRAINING = TARGET / "training"

IS_LINUX = sys.platform == "linux"
# The name of each processor in Rust, and in Debian and images.
PROCESSORS = {"x86_64": "amd64", "aarch64": "arm64"}
HOST = platform.machine().replace("arm64", "aarch64")
LINUX, MACOS = "unknown-linux-musl", "apple-darwin"

# The names of the Python distributions. On PyPI, `quorate` is an unrelated project.
PYTHON_NAME = "quorate-client"
SERVER_NAME = "quorate-server"
# The oldest macOS on which the binaries run. The tags of their wheels promise it.
MACOS_VERSION_MIN = "11.0"
# The platform tags of the server's wheel for each target. A static binary needs no C library.
WHEEL_PLATFORMS = {
    f"x86_64-{LINUX}": "manylinux_2_17_x86_64.musllinux_1_1_x86_64",
    f"aarch64-{LINUX}": "manylinux_2_17_aarch64.musllinux_1_1_aarch64",
    f"x86_64-{MACOS}": f"macosx_{MACOS_VERSION_MIN.replace('.', '_')}_x86_64",
    f"aarch64-{MACOS}": f"macosx_{MACOS_VERSION_MIN.replace('.', '_')}_arm64",
}

# cargo-auditable embeds the list of a binary's crates. The hash is that of its file on crates.io.
AUDITABLE_VERSION = "0.7.8"
AUDITABLE_SHA256 = "fb53604bb3adb21bf08e2ba8277a9b6aa33e3d67345adf53f9889a71b3978cf2"
DEBIAN_SUITE = "bookworm"
DEBIAN_MIRROR = "http://deb.debian.org/debian"
DEBIAN_SECURITY_MIRROR = "http://deb.debian.org/debian-security"
# A suite receives its security updates only at its next point release, or never.
DEBIAN_SOURCES = {DEBIAN_SUITE: DEBIAN_MIRROR, f"{DEBIAN_SUITE}-security": DEBIAN_SECURITY_MIRROR}
DEBIAN_KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
# Debian's packages in the image.
IMAGE_PACKAGES = ["busybox-static", "ca-certificates"]
# The commands of BusyBox in the image. The chart needs a shell, and `kubectl cp` needs tar.
IMAGE_COMMANDS = "cat chmod chown cut env grep ln ls mkdir mv rm sed sh sleep tar tr".split()
# The user of each variant of the image, by the suffix of its tag.
IMAGE_USERS = {"": "65532:65532", "-root": "0:0"}
# The paths of the completions, below share/.
COMPLETIONS = {
    "bash": "bash-completion/completions/quorate",
    "fish": "fish/vendor_completions.d/quorate.fish",
    "zsh": "zsh/site-functions/_quorate",
}
# A trained profile has a function of Raft that ran at least this often.
TRAINED_COUNT_MIN = 1000
# The share of the product's functions that a matching profile names, at least.
NAMED_SHARE_MIN = 0.9
NOTICE_NAME = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.(rs|go|py|sh)$)", re.I)


def run(*command, **options):
    """Runs a command that must succeed, and returns its output."""
    words = [str(word) for word in command]
    options = {"cwd": ROOT, "stdout": subprocess.PIPE, "text": True, **options}
    done = subprocess.run(words, check=False, **options)
    if done.returncode:
        sys.exit(f"{done.stdout or ''}Error: status {done.returncode} from: {' '.join(words)}")
    return done.stdout


def require(*programs):
    missing = [program for program in programs if not shutil.which(program)]
    if missing:
        sys.exit(f"Error: install {', '.join(missing)}; see deploy/packages/README.md")


def say(text):
    print(f"== {text}", flush=True)


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def install(source, path, mode=0o644):
    path.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, path)
    path.chmod(mode)


def sha256(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


@functools.cache
def crates():
    """Returns all crates of the dependency graph by name and version."""
    metadata = json.loads(run("cargo", "metadata", "--locked", "--format-version=1"))
    return {(crate["name"], crate["version"]): crate for crate in metadata["packages"]}


def version():
    return next(number for name, number in crates() if name == "quorate")


def python_version() -> str:
    """Returns the version as the names of wheels spell it: 0.6.0-rc.1 is 0.6.0rc1 (PEP 440)."""
    release, _, suffix = version().partition("-")
    return release + suffix.replace(".", "").replace("alpha", "a").replace("beta", "b")


def repository():
    """Returns the address of the repository, which is empty until the owner sets it."""
    return (crates()["quorate", version()]["repository"] or "").rstrip("/")


def python_stem():
    """Returns the start of the names of the client's wheel and of its source archive."""
    return f"{PYTHON_NAME.replace('-', '_')}-{python_version()}"


def server_wheel_name(target: str) -> str:
    stem = f"{SERVER_NAME.replace('-', '_')}-{python_version()}"
    return f"{stem}-py3-none-{WHEEL_PLATFORMS[target]}.whl"


def published_crates():
    return [name for (name, _), it in crates().items() if not it["source"] and it["publish"] != []]


def pages():
    """Returns the paths of the documentation. Errors and findings refer to pages by these paths."""
    return run("git", "ls-files", "docs/*.md", "docs/*.svg").splitlines()


def install_python_tools():
    if not (TOOLS / "bin/pip").exists():
        run(sys.executable, "-m", "venv", TOOLS)

    # For a package of sources, pip would fetch the build tools without a hash.
    pinned = ["--require-hashes", "--only-binary=:all:", "--requirement", HERE / "requirements.txt"]
    run(TOOLS / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *pinned)
    os.environ["PATH"] = f"{TOOLS / 'bin'}:{os.environ['PATH']}"


def install_auditable():
    """Compiles cargo-auditable from a verified crate, whose lock file has the other hashes."""
    name = f"cargo-auditable-{AUDITABLE_VERSION}"
    root = TARGET / name
    os.environ["PATH"] = f"{root / 'bin'}:{os.environ['PATH']}"
    if (root / "bin/cargo-auditable").exists():
        return

    # This command downloads the crate into cargo's cache, and runs none of its code.
    say(name)
    run("cargo", "info", "--quiet", f"cargo-auditable@{AUDITABLE_VERSION}")
    home = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
    files = home.glob(f"registry/cache/*/{name}.crate")
    verified = next((file for file in files if sha256(file) == AUDITABLE_SHA256), None)
    if not verified:
        sys.exit(f"Error: no {name}.crate in {home} has the recorded hash; check cargo's registry")

    with tempfile.TemporaryDirectory() as work:
        run("tar", "-C", work, "-xf", verified)
        paths = [f"--path={work}/{name}", f"--target-dir={work}/target", f"--root={root}"]
        run("cargo", "install", "--quiet", "--locked", "--debug", *paths)


def run_cargo_build(target, profile, rustflags=(), options=()):
    """Builds the program, and returns the output of cargo."""
    # With this variable, even a debug build names its commit in --version.
    environment = {**os.environ, "PACKAGING_QUORATE": "1"}
    if not IS_LINUX:
        # By default, the C libraries would need the version of the SDK.
        environment["MACOSX_DEPLOYMENT_TARGET"] = MACOS_VERSION_MIN
    if rustflags:
        # Unlike RUSTFLAGS, this variable allows spaces in a path.
        encoded = os.environ.get("CARGO_ENCODED_RUSTFLAGS")
        inherited = encoded.split("\x1f") if encoded else os.environ.get("RUSTFLAGS", "").split()
        environment["CARGO_ENCODED_RUSTFLAGS"] = "\x1f".join([*inherited, *rustflags])

    # The wrapper changes the names of the symbols, so both builds of PGO need it.
    command = "zigbuild" if IS_LINUX else "build"
    selection = ["--locked", "--package=quorate", "--profile", profile, "--target", target]
    return run("cargo", "auditable", command, *selection, *options, env=environment)


def compile_binary(target, profile):
    install_auditable()
    run("rustup", "--quiet", "target", "add", target)
    binary = TARGET / target / ("debug" if profile == "dev" else profile) / "quorate"

    if profile == "dev":
        obstacle = "it is not optimised"
    elif not IS_LINUX:
        obstacle = "the training needs Linux"
    elif not target.startswith(HOST):
        obstacle = "this host cannot run it"
    else:
        compile_with_pgo(target, profile, binary)
        return binary

    say(f"the binary for {target}, without PGO, because {obstacle}")
    run_cargo_build(target, profile)
    return binary


def compile_with_pgo(target, profile, binary):
    run("rustup", "--quiet", "component", "add", "llvm-tools")

    say(f"the instrumented binary for {target}")
    # Zig rejects the option that links the profiler. The linker does not affect the profile.
    run_cargo_build(target, profile, ["-Cprofile-generate", "-Clinker=cc"])

    say("the training")
    recorded = train(binary)

    say(f"the binary for {target}, with PGO")
    messages = run_cargo_build(
        target, profile, [f"-Cprofile-use={recorded}"], ["--message-format=json"]
    )
    check_match(recorded, messages)


def run_llvm(tool, *arguments, **options):
    """Runs a program of rustup's llvm-tools. Another LLVM may not read the compiler's profiles."""
    libraries = Path(run("rustc", "--print=target-libdir").strip())
    return run(libraries.parent / "bin" / f"llvm-{tool}", *arguments, **options)


def train(binary):
    """Runs the training load with an instrumented binary, and returns the path of the profile."""
    shutil.rmtree(TRAINING, ignore_errors=True)
    variables = {"QUORATE_BINARY": str(binary), "LLVM_PROFILE_FILE": f"{TRAINING}/%p.profraw"}
    # The clients are not optimised, so they reuse the build of the tests.
    load = ["cargo", "test", "--locked", "--workspace", "--bench=training"]
    run(*load, env={**os.environ, **variables}, stdout=None)

    parts = list(TRAINING.glob("*.profraw"))
    if not parts:
        sys.exit(f"Error: the training has written no profile; check that {binary} is instrumented")

    recorded = TRAINING / "quorate.profdata"
    run_llvm("profdata", "merge", "--output", recorded, *parts)

    cutoff = f"--value-cutoff={TRAINED_COUNT_MIN}"
    if "quorate_raft" not in run_llvm("profdata", "show", "--all-functions", cutoff, recorded):
        sys.exit("Error: the profile has no work of a member; check that the members stop cleanly")
    return recorded


def check_match(recorded, messages):
    """Fails unless a build could use the profile. `messages` is cargo's output in JSON."""
    advice = "do not change the sources or the toolchain during the build"

    # The compiler only warns about a function whose code has changed since the training.
    if "hash mismatch" in messages:
        sys.exit(f"Error: some functions differ from those in the profile; {advice}")

    # It is silent about a function with another name, and other settings change all names. The
    # names are read from the libraries, because Zig strips the binary.
    files = [file for it in messages.splitlines() for file in json.loads(it).get("filenames", [])]
    libraries = [file for file in files if Path(file).match("libquorate_*.rlib")]
    symbols = run_llvm("nm", "--defined-only", *libraries, stderr=subprocess.STDOUT)
    functions = set(re.findall(r" [tT] (\S*quorate\S*)$", symbols, re.M))

    listing = run_llvm("profdata", "show", "--all-functions", recorded)
    named = set(re.findall(r"([^\s;]+):$", listing, re.M))

    share = len(functions & named) / max(len(functions), 1)
    if share < NAMED_SHARE_MIN:
        sys.exit(f"Error: the profile names only {share:.0%} of the functions; {advice}")
    say(f"the profile names {share:.0%} of the product's {len(functions)} functions")


def linked_crates(target):
    """Returns the name and the version of each crate in a binary."""
    options = ["--package=quorate", "--edges=normal,no-proc-macro", "--prefix=none"]
    tree = run("cargo", "tree", "--locked", "--target", target, *options)
    return set(re.findall(r"^(\S+) v(\S+)", tree, re.M))


def notices(target):
    """Returns the licences of the crates and of the C libraries in a binary."""
    owners = {}
    for key in sorted(linked_crates(target)):
        crate = crates()[key]
        if not crate["source"]:
            continue
        # The search includes subfolders, because some crates contain the sources of C libraries.
        files = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
        files = [file for file in files if NOTICE_NAME.match(file.name) and file.is_file()]
        texts = [file.read_text(encoding="utf-8", errors="replace").strip() for file in files]
        authors = ", ".join(crate["authors"]) or "its authors"
        fallback = f"The crate has no licence file. It is by {authors}; see {crate['repository']}."
        for text in dict.fromkeys(texts or [fallback]):
            owners.setdefault(text, []).append(f"{key[0]} {key[1]} ({crate['license']})")
    if IS_LINUX:
        zig = Path(run(TOOLS / "bin/python", "-c", "import ziglang; print(*ziglang.__path__)")[:-1])
        for name, file in [
            ("musl", "lib/libc/musl/COPYRIGHT"),
            ("libunwind", "lib/libunwind/LICENSE.TXT"),
            ("The runtime library of Zig", "LICENSE"),
        ]:
            owners.setdefault((zig / file).read_text(encoding="utf-8").strip(), []).append(name)
    title = "quorate contains this software. RUST-NOTICES.html covers Rust's standard library.\n"
    parts = ["\n".join(["=" * 80, *names, "", text, ""]) for text, names in owners.items()]
    return "\n".join([title, *parts])


def lay_out(prefix, binary, host_binary, target):
    """Creates the files of an installation, as they appear below /usr/local."""
    install(binary, prefix / "bin/quorate", 0o755)
    run(host_binary, "man", prefix / "share/man/man1")
    for shell, path in COMPLETIONS.items():
        write(prefix / "share" / path, run(host_binary, "completion", shell))
    documents = prefix / "share/doc/quorate"
    for name in ["LICENSE", "README.md", "CHANGELOG.md", *pages()]:
        install(ROOT / name, documents / name)
    write(documents / "THIRD-PARTY-NOTICES", notices(target))
    rust = Path(run("rustc", "--print=sysroot").strip())
    install(rust / "share/doc/rust/COPYRIGHT-library.html", documents / "RUST-NOTICES.html")


def archive(prefix):
    def normalise(entry):
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
        entry.mtime = int(os.environ["SOURCE_DATE_EPOCH"])
        return entry

    with gzip.GzipFile(OUTPUT / f"{prefix.name}.tar.gz", "wb", 6, mtime=0) as file:
        with tarfile.open(fileobj=file, mode="w") as tar:
            # Entries for directories would replace the links and modes of those in /usr/local.
            for path in sorted(it for it in prefix.rglob("*") if not it.is_dir()):
                tar.add(path, path.relative_to(prefix.parent), filter=normalise)


def debian_package(prefix, architecture, work, is_optimised):
    say(f"the Debian package for {architecture}")
    root, source = work / f"debian-{architecture}", HERE / "debian"
    shutil.copytree(prefix, root / "usr")
    share = root / "usr/share"
    run("gzip", "-9n", *(share / "man/man1").iterdir())
    (share / "zsh/site-functions").rename(share / "zsh/vendor-completions")
    (share / "doc/quorate/LICENSE").rename(share / "doc/quorate/copyright")
    install(source / "quorate.service", root / "usr/lib/systemd/system/quorate.service")
    # The settings can hold passwords and keys. Only systemd reads them, as root.
    install(source / "default", root / "etc/default/quorate", 0o600)
    control = string.Template((source / "control").read_text()).substitute(
        # In Debian's order, only a tilde sorts a release candidate before its release.
        version=version().replace("-", "~"),
        architecture=architecture,
        maintainer=os.environ.get("QUORATE_MAINTAINER") or "The quorate authors",
        size=run("du", "-sk", "--apparent-size", root).split()[0],
    )
    write(root / "DEBIAN/control", control)
    write(root / "DEBIAN/conffiles", "/etc/default/quorate\n")
    for script in ["postinst", "prerm"]:
        install(source / script, root / "DEBIAN" / script, 0o755)
    level = "-z6" if is_optimised else "-z0"
    run("dpkg-deb", "--root-owner-group", "-Zxz", level, "--build", root, OUTPUT)


def fetch_debian_index(apt, architecture, sources):
    """Fetches the indexes of some suites into a folder, and returns apt's options for it."""
    (apt / "lists/partial").mkdir(parents=True)
    lines = [f"deb [signed-by={DEBIAN_KEYRING}] {url} {it} main\n" for it, url in sources.items()]
    write(apt / "list", "".join(lines))
    settings = {
        "APT::Architecture": architecture,
        "APT::Architectures": architecture,
        "APT::Sandbox::User": "root",
        "Dir::Cache": apt,
        "Dir::Etc::SourceList": apt / "list",
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State::Lists": apt / "lists",
        "Dir::State::Status": "/dev/null",
    }
    options = [f"-o={name}={value}" for name, value in settings.items()]

    # By default, apt only warns about an unreachable suite, and then selects older versions.
    run("apt-get", "-qq", *options, "update", "--error-on=any")
    return options


def image_base(prefix, architecture, work):
    """Returns a root directory with Debian's static BusyBox, its CAs and the documents."""
    root, apt = work / f"image-{architecture}", work / f"apt-{architecture}"
    options = fetch_debian_index(apt, architecture, DEBIAN_SOURCES)
    run("apt-get", "-qq", *options, "download", *IMAGE_PACKAGES, cwd=apt)
    for name in IMAGE_PACKAGES:
        (package,) = apt.glob(f"{name}_*.deb")
        run("dpkg-deb", "--extract", package, apt / "files")
        # This file names the exact sources, and scanners for vulnerabilities read it.
        write(root / "var/lib/dpkg/status.d" / name, run("dpkg-deb", "--field", package))

    install(apt / "files/bin/busybox", root / "bin/busybox", 0o755)
    for command in IMAGE_COMMANDS:
        (root / "bin" / command).symlink_to("busybox")
    notice, licence = "usr/share/doc/busybox-static/copyright", "usr/share/common-licenses/GPL-2"
    install(apt / "files" / notice, root / notice)
    install(f"/{licence}", root / licence)

    # A continuous backup verifies its S3 server with these CAs.
    authorities = sorted(apt.glob("files/usr/share/ca-certificates/mozilla/*.crt"))
    bundle = "".join(file.read_text() for file in authorities)
    write(root / "etc/ssl/certs/ca-certificates.crt", bundle)
    notice = "usr/share/doc/ca-certificates/copyright"
    install(apt / "files" / notice, root / notice)
    shutil.copytree(prefix / "share/doc/quorate", root / "usr/share/doc/quorate")
    (root / "tmp").mkdir()
    (root / "tmp").chmod(0o1777)
    return root


def image(prefixes, work):
    """Builds deploy/Dockerfile for each processor, into one OCI archive for each variant."""
    say("the image")
    storage = ["--storage-driver=vfs", "--root", work / "images", "--runroot", work / "run"]
    buildah = functools.partial(run, "buildah", *storage)
    time = f"--timestamp={os.environ['SOURCE_DATE_EPOCH']}"
    labels = {"version": version(), "revision": run("git", "rev-parse", "HEAD").strip()}
    labels = [f"--label=org.opencontainers.image.{name}={text}" for name, text in labels.items()]
    roots = {name: image_base(prefix, name, work) for name, prefix in prefixes.items()}

    def commit(root, architecture, name):
        container = buildah("from", "scratch").strip()
        buildah("add", container, root, "/")
        buildah("config", "--arch", architecture, container)
        buildah("commit", "--quiet", "--rm", time, container, f"localhost/{name}-{architecture}")
        return f"localhost/{name}-{architecture}"

    try:
        for architecture, prefix in prefixes.items():
            base = commit(roots[architecture], architecture, "base")
            # This base has the host's BusyBox, so its commands need no emulator.
            layout = commit(roots[PROCESSORS[HOST]], architecture, "layout")
            for suffix, user in IMAGE_USERS.items():
                arguments = {"RUNTIME_BASE": base, "LAYOUT_BASE": layout, "RUN_AS": user}
                buildah(
                    *["build", "--quiet", "--isolation=chroot", "--pull-never", time, *labels],
                    *["--file=deploy/Dockerfile", "--target=prebuilt", f"--manifest=all{suffix}"],
                    *[f"--build-arg={name}={value}" for name, value in arguments.items()],
                    *[f"--platform=linux/{architecture}", prefix / "bin"],
                )
        for suffix in IMAGE_USERS:
            file = f"{OUTPUT}/quorate-{version()}-image{suffix}.tar:quorate:{version()}{suffix}"
            buildah("manifest", "push", "--quiet", "--all", f"all{suffix}", f"oci-archive:{file}")
    finally:
        # Without root, only buildah can delete the files of the image's user.
        buildah("rmi", "--all", "--force")


def link_to_repository(project):
    """Gives a copy of the Python project full links, because PyPI resolves no relative ones."""
    base = f"{repository()}/blob/v{version()}/python/"
    readme = (project / "README.md").read_text(encoding="utf-8")
    readme = re.sub(r"(?<=\]\()[^)\s]+", lambda link: urllib.parse.urljoin(base, link[0]), readme)
    write(project / "README.md", readme)

    with open(project / "pyproject.toml", "a", encoding="utf-8") as settings:
        settings.write(f'\n[project.urls]\nRepository = "{repository()}"\n')


def run_python_build(project: Path, *options: str, **variables: str) -> None:
    # An isolated build would fetch the newest backend, without a hash.
    command = [TOOLS / "bin/python", "-m", "build", "--no-isolation", "--outdir", OUTPUT]
    run(*command, *options, project, env={**os.environ, **variables})


def server_wheel(prefix: Path, target: str, work: Path) -> None:
    """Packs an installation as a wheel, which puts `quorate` among an environment's commands."""
    say(f"the wheel for {target}")
    project = work / f"wheel-{target}"
    shutil.copytree(prefix, project)
    shutil.copytree(HERE / "server", project, dirs_exist_ok=True)
    for name in ["LICENSE", "THIRD-PARTY-NOTICES", "RUST-NOTICES.html"]:
        install(prefix / "share/doc/quorate" / name, project / name)

    tag = f"py3-none-{WHEEL_PLATFORMS[target]}"
    run_python_build(project, "--wheel", WHEEL_VERSION=version(), WHEEL_TAG=tag)


def python_packages(work):
    for file in run("git", "ls-files", "python").splitlines():
        install(ROOT / file, work / file, (ROOT / file).stat().st_mode)
    if repository():
        link_to_repository(work / "python")

    run_python_build(work / "python")


def portable_packages(work):
    say("the client's wheel, the crates and the chart")
    python_packages(work)
    selection = [f"--package={name}" for name in published_crates()]
    # `cargo publish` compiles each crate again, so this command does not.
    run("cargo", "package", "--quiet", "--locked", "--no-verify", "--allow-dirty", *selection)
    for file in (f"{name}-{version()}.crate" for name in published_crates()):
        install(TARGET / "package" / file, OUTPUT / file)
    shutil.copytree(ROOT / "deploy/helm/quorate", work / "chart")
    install(ROOT / "LICENSE", work / "chart/LICENSE")
    run("helm", "package", work / "chart", "--destination", OUTPUT)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--profile", default="release", help="cargo's profile; dev is for a trial")
    parser.add_argument(
        "--binary-only",
        action="store_true",
        help="build only the binary of this host's packages, as target/shipped/quorate",
    )
    arguments = parser.parse_args()
    profile = arguments.profile

    if arguments.binary_only:
        if not IS_LINUX or profile == "dev":
            parser.error("--binary-only needs Linux and an optimised profile")
        require("cc", "rustup")
        install_python_tools()

        # After a failed build, the checks must not find an older binary.
        SHIPPED.unlink(missing_ok=True)
        install(compile_binary(f"{HOST}-{LINUX}", profile), SHIPPED, 0o755)
        say(f"the binary is {SHIPPED}")
        return

    require("git", "rustup", *(["apt-get", "buildah", "dpkg-deb", "helm"] if IS_LINUX else []))
    if profile == "release" and run("git", "status", "--porcelain", "--untracked-files=no"):
        sys.exit("Error: the packages would differ from the commit that they name; commit first")
    os.umask(0o022)
    install_python_tools()
    targets = {it: f"{it}-{LINUX if IS_LINUX else MACOS}" for it in PROCESSORS}
    binaries = {it: compile_binary(target, profile) for it, target in targets.items()}

    # This follows the builds, because a new value would make cargo compile the C libraries again.
    os.environ["SOURCE_DATE_EPOCH"] = run("git", "log", "-1", "--format=%ct").strip()
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as directory:
        work, prefixes = Path(directory), {}
        for processor, target in targets.items():
            say(f"the archive for {target}")
            prefix = prefixes[PROCESSORS[processor]] = work / f"quorate-{version()}-{target}"
            lay_out(prefix, binaries[processor], binaries[HOST], target)
            archive(prefix)
            server_wheel(prefix, target, work)
        if IS_LINUX:
            for architecture, prefix in prefixes.items():
                debian_package(prefix, architecture, work, profile == "release")
            image(prefixes, work)
            portable_packages(work)

    # The output has no folders, because a release on GitHub has none.
    sums = "".join(f"{sha256(file)}  {file.name}\n" for file in sorted(OUTPUT.iterdir()))
    write(OUTPUT / "SHA256SUMS", sums)
    say(f"the packages are in {OUTPUT}")


if __name__ == "__main__":
    main()
