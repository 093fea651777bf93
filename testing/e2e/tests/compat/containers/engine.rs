//! A wrapper for the container engine. It removes all resources of a test, even after a failure.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_harness::process::Process;
use quorate_harness::programs::program;
use quorate_harness::programs::require_success;

/// The timeout of one engine command. It allows for a slow disk and other load.
const STEP_MAX: Duration = Duration::from_secs(120);
/// The timeout of an image build.
const BUILD_MAX: Duration = Duration::from_secs(600);
/// The timeout for detecting the engine and its images.
const PROBE_MAX: Duration = Duration::from_secs(20);

/// The default base images.
const BASES: [&str; 2] = ["debian:bookworm-slim", "quorate-test-base:bookworm"];
const BASE_VARIABLE: &str = "QUORATE_TEST_BASE";

/// Prints a line that the test harness does not capture.
pub(crate) fn print_line(text: &str) {
    writeln!(io::stderr().lock(), "{text}").unwrap();
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) is_success: bool,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs a command to completion.
pub(crate) fn run(command: &mut Command, timeout: Duration) -> Ended {
    let mut process = Process::spawn(command);
    let status = process.wait(timeout);
    Ended {
        is_success: status.success(),
        stdout: process.stdout.text(),
        stderr: process.stderr.text(),
    }
}

fn docker(arguments: &[&str]) -> Command {
    let mut command = Command::new("docker");
    // Disable BuildKit, because only the legacy builder is available in every Docker version.
    command.args(arguments).env("DOCKER_BUILDKIT", "0");
    command
}

/// Returns an available base image.
pub(crate) fn require_base() -> String {
    require_success(&mut docker(&["--version"]), "a container engine; install Docker");
    let answer = run(&mut docker(&["version", "--format", "{{.Server.Version}}"]), PROBE_MAX);
    assert!(answer.is_success, "this test needs a container engine; start it\n{}", answer.stderr);

    let wanted = std::env::var(BASE_VARIABLE).ok();
    let bases = wanted.map_or(BASES.map(str::to_owned).to_vec(), |base| vec![base]);
    let is_there =
        |base: &&String| run(&mut docker(&["image", "inspect", base]), PROBE_MAX).is_success;
    bases.iter().find(is_there).cloned().unwrap_or_else(|| {
        panic!(
            "the container engine has none of the images {}. To make one:\n  debootstrap \
             --variant=minbase bookworm base && tar -C base -c . | docker import - {}\nor name \
             another of Debian 12 or later in {BASE_VARIABLE}",
            bases.join(", "),
            BASES[1],
        )
    })
}

/// An image of the program under test, and the resources created for it.
#[derive(Debug)]
pub(crate) struct Engine {
    /// The prefix of all resource names.
    pub(crate) prefix: String,
    label: String,
    pub(crate) image: String,
}

impl Engine {
    /// Builds the image.
    pub(crate) fn with_image(base: &str) -> Self {
        let prefix = format!("quorate-test-{}", std::process::id());
        let engine = Self {
            label: format!("quorate-test={}", std::process::id()),
            image: format!("{prefix}:image"),
            prefix,
        };
        let context = tempfile::tempdir().unwrap();
        let binary = context.path().join("quorate");
        std::fs::copy(program(), &binary).unwrap();
        // Stripping shrinks the binary to a quarter. It is optional.
        drop(Command::new("strip").arg("--strip-debug").arg(&binary).output());
        let file = deploy().join("Dockerfile");
        let base = [format!("RUNTIME_BASE={base}"), format!("BUILD_BASE={base}")];
        let mut command = docker(&["build", "--quiet", "--target", "prebuilt"]);
        command.args(["--label", &engine.label, "--tag", &engine.image]);
        command.args(["--build-arg", &base[0], "--build-arg", &base[1]]);
        command.arg("--file").arg(&file).arg(context.path());
        let built = run(&mut command, BUILD_MAX);
        assert!(built.is_success, "{} builds no image: {}", file.display(), built.stderr);
        engine
    }

    /// Runs an engine command that must succeed, and returns its output.
    pub(crate) fn must(&self, arguments: &[&str]) -> String {
        let ended = self.try_to(arguments);
        assert!(ended.is_success, "docker {arguments:?}: {}", ended.stderr);
        ended.stdout.trim().to_owned()
    }

    pub(crate) fn try_to(&self, arguments: &[&str]) -> Ended {
        run(&mut docker(arguments), STEP_MAX)
    }

    /// Creates a resource ("volume" or "network") and returns its name.
    pub(crate) fn make(&self, kind: &str, name: &str) -> String {
        let name = format!("{}-{name}", self.prefix);
        self.must(&[kind, "create", "--label", &self.label, &name]);
        name
    }

    /// Creates a container without starting it.
    pub(crate) fn create(&self, name: &str, arguments: &[&str]) {
        let labelled = ["create", "--name", name, "--label", &self.label];
        self.must(&[&labelled[..], arguments].concat());
    }

    fn all(&self, list: &[&str]) -> Vec<String> {
        let filter = format!("label={}", self.label);
        let ended = self.try_to(&[list, &["--quiet", "--filter", &filter][..]].concat());
        ended.stdout.lines().map(str::to_owned).collect()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // Containers are removed before the resources that they use.
        let kinds: [(&[&str], &[&str]); 4] = [
            (&["ps", "--all"], &["rm", "--force", "--volumes"]),
            (&["network", "ls"], &["network", "rm"]),
            (&["volume", "ls"], &["volume", "rm", "--force"]),
            (&["image", "ls"], &["image", "rm", "--force"]),
        ];
        for (list, remove) in kinds {
            for thing in self.all(list) {
                let removed = self.try_to(&[remove, &[thing.as_str()][..]].concat());
                if !removed.is_success {
                    print_line(&format!("docker {remove:?} {thing}: {}", removed.stderr.trim()));
                }
            }
        }
    }
}

/// Returns the directory of the deployment files.
pub(crate) fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").canonicalize().unwrap()
}
