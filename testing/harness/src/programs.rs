//! The paths of the program under test, and of the tools that some tests need.
//!
//! A test that needs a tool has `#[ignore = "needs …"]`. If it runs without that tool, a `require`
//! function fails it, and names the fix.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Tokio's variable for the number of a member's worker threads.
pub const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// The workers of each tested member, on any host. Most real members have several, but two cores
/// would give only one. Three is the least that also starts several threads for TLS handshakes.
const WORKERS: &str = "3";

/// The oldest release of etcd and etcdctl that the tests support.
const VERSION_MIN: [u32; 2] = [3, 7];

/// Returns the program under test: `QUORATE_BINARY`, or else a current build of the sources.
pub fn program() -> &'static str {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let named = env::var("QUORATE_BINARY").or_else(|_| env::var("CARGO_BIN_EXE_quorate"));
        named.unwrap_or_else(|_| build_beside_test().display().to_string())
    });
    &PROGRAM
}

/// Returns the folder of the running test's profile, such as `target/debug`. Returns `None` in a
/// program that cargo has not built as a test or a benchmark.
pub fn profile_folder() -> Option<PathBuf> {
    // Cargo writes a test to `PROFILE/build/PACKAGE/HASH/out/`.
    let test = env::current_exe().unwrap();
    let build = test.ancestors().nth(4).filter(|folder| folder.ends_with("build"))?;
    build.parent().map(Path::to_owned)
}

/// Builds the program in the profile of the running test, and returns its path.
///
/// Cargo builds a program only for the tests of its own package. Other tests would run an old one.
fn build_beside_test() -> PathBuf {
    let Some(folder) = profile_folder() else {
        return env::current_exe().unwrap().with_file_name("quorate");
    };
    let program = folder.join("quorate");

    // A debugger sets no such variable.
    let Some(cargo) = env::var_os("CARGO") else { return program };

    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--bin=quorate"]);
    build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    build.arg("--target-dir").arg(folder.parent().unwrap());
    let profile = folder.file_name().unwrap();
    if profile != "debug" {
        // A measurement needs the program as it is shipped, without the features of the tests.
        build.args(["--package=quorate", "--profile"]).arg(profile);
    }

    // Some build scripts run again if they see the variables that describe the test's package.
    for (variable, _) in env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            build.env_remove(variable);
        }
    }

    assert!(build.status().unwrap().success(), "{build:?} has failed");
    program
}

/// Returns the path of etcd.
pub fn require_etcd() -> PathBuf {
    require_recent("QUORATE_TEST_ETCD", "etcd", "--version")
}

/// Returns the path of etcdctl.
pub fn require_etcdctl() -> PathBuf {
    require_recent("QUORATE_TEST_ETCDCTL", "etcdctl", "version")
}

/// Returns the path of etcdutl.
pub fn require_etcdutl() -> PathBuf {
    require_recent("QUORATE_TEST_ETCDUTL", "etcdutl", "version")
}

/// Returns the directories of older releases, each with etcd and etcdctl.
pub fn require_old_etcd() -> Vec<PathBuf> {
    let folders = env::var_os("QUORATE_TEST_OLD_ETCD").expect(
        "this test needs etcd and etcdctl 3.4 or 3.5; set QUORATE_TEST_OLD_ETCD to the directories \
         of such releases, separated by colons",
    );
    env::split_paths(&folders).collect()
}

/// Checks that `openssl` on the path is OpenSSL 3.
pub fn require_openssl() {
    let need = "OpenSSL 3; install the package openssl";
    let version = require_success(Command::new("openssl").arg("version"), need);
    assert!(version.starts_with("OpenSSL 3"), "this test needs {need}\nfound: {version}");
}

/// Checks that a process can mount a file system in a namespace of its own.
pub fn require_user_namespaces() {
    let mut mount = Command::new("unshare");
    mount.args(["-rm", "mount", "-t", "tmpfs", "tmpfs"]).arg(env::temp_dir());
    require_success(&mut mount, "user namespaces; install util-linux, and allow them");
}

/// Removes the inherited variables of etcd and quorate from a command, and disables colours.
/// A member gets the threaded runtime, unless the caller has set [`WORKERS_VARIABLE`].
pub fn without_settings(command: &mut Command) -> &mut Command {
    for (variable, _) in env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("QUORATE_") || name.starts_with("ETCD") {
            command.env_remove(variable);
        }
    }

    let workers = env::var_os(WORKERS_VARIABLE).filter(|value| !value.is_empty());
    command.env(WORKERS_VARIABLE, workers.unwrap_or(WORKERS.into()));
    command.env("NO_COLOR", "1")
}

/// Returns a Python that imports the package from this tree.
pub fn python() -> Command {
    let program = require("QUORATE_TEST_PYTHON_CLIENT", &["python3"], "install it");
    let mut command = Command::new(program);

    without_settings(&mut command);
    command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../../python/src"));
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Returns the program in `variable`, or else the first of `names` in `target/etcd` or on the path.
pub fn require(variable: &str, names: &[&str], fix: &str) -> PathBuf {
    if let Some(path) = env::var_os(variable) {
        let path = PathBuf::from(path);
        assert!(path.is_file(), "{variable} is {}, which is not a file", path.display());
        return path;
    }

    // The build of `compat/run` comes first, because the etcd of a distribution is often too old.
    let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/etcd");
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = [built].into_iter().chain(env::split_paths(&path));

    folders
        .flat_map(|folder| names.iter().map(move |name| folder.join(name)))
        .find(|program| program.is_file())
        .unwrap_or_else(|| panic!("this test needs {}; {fix}, or set {variable}", names[0]))
}

/// Runs a command that succeeds only if the host meets a `need`, and returns its output.
pub fn require_success(command: &mut Command, need: &str) -> String {
    match command.output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).into(),
        result => panic!("this test needs {need}\n{command:?}: {result:?}"),
    }
}

/// Returns one of etcd's programs, which must have a supported version.
fn require_recent(variable: &str, name: &str, version_argument: &str) -> PathBuf {
    let fix = "run 'compat/run build'";
    let program = require(variable, &[name], fix);

    let [major, minor] = VERSION_MIN;
    let need = format!("{name} {major}.{minor} or later; {fix}");
    let text = require_success(Command::new(&program).arg(version_argument), &need);

    // The output begins like "etcd Version: 3.7.5".
    let version = text.split_whitespace().nth(2).unwrap_or("unknown");
    let is_recent = version.split('.').map_while(|part| part.parse::<u32>().ok()).ge(VERSION_MIN);
    assert!(is_recent, "this test needs {need}\n{} has version {version}", program.display());
    program
}
