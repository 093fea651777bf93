//! Runs etcdctl and parses its output.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_harness::pki;
use quorate_harness::process::without_settings;
use quorate_tls::TlsConfig;
use serde_json::Value;

/// An etcdctl with fixed endpoints.
#[derive(Clone)]
pub(crate) struct Ctl {
    program: PathBuf,
    endpoints: String,
    tls_flags: Vec<String>,
}

impl Ctl {
    pub(crate) fn new(program: &Path, urls: &[String]) -> Self {
        let hosts: Vec<_> = urls.iter().map(|url| url.trim_start_matches("http://")).collect();
        Self { program: program.to_owned(), endpoints: hosts.join(","), tls_flags: Vec::new() }
    }

    pub(crate) fn with_tls(self, config: &TlsConfig) -> Self {
        Self { tls_flags: pki::flags(config), ..self }
    }

    /// Returns the same etcdctl with a single endpoint.
    pub(crate) fn at(&self, url: &str) -> Self {
        Self { tls_flags: self.tls_flags.clone(), ..Self::new(&self.program, &[url.to_owned()]) }
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(crate) fn stdout(&self, arguments: &[&str]) -> String {
        self.stdout_with_input(arguments, "")
    }

    /// Runs a command that must succeed, and returns its standard output followed by its standard
    /// error.
    pub(crate) fn output(&self, arguments: &[&str]) -> String {
        let Outcome { succeeded, stdout, stderr } = self.run(arguments, "");
        assert!(succeeded, "etcdctl {}: {stdout}{stderr}", arguments.join(" "));
        stdout + &stderr
    }

    /// Runs a command with standard input, and returns its standard output.
    pub(crate) fn stdout_with_input(&self, arguments: &[&str], input: &str) -> String {
        let Outcome { succeeded, stdout, stderr } = self.run(arguments, input);
        assert!(succeeded, "etcdctl {}: {stdout}{stderr}", arguments.join(" "));
        stdout
    }

    /// Runs a command with JSON output and parses it.
    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        let text = self.stdout(&[arguments, &["--write-out", "json"]].concat());
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// Runs a command with table output. Returns the trimmed cells, starting with the heading.
    pub(crate) fn table(&self, arguments: &[&str]) -> Vec<Vec<String>> {
        let text = self.stdout(&[arguments, &["--write-out", "table"]].concat());
        let rows = text.lines().filter_map(|line| line.strip_prefix('│')?.strip_suffix('│'));
        rows.map(|row| row.split('│').map(|cell| cell.trim().to_owned()).collect()).collect()
    }

    /// Runs a command that must fail, and returns the last line of its error.
    pub(crate) fn fails(&self, arguments: &[&str]) -> String {
        let Outcome { succeeded, stdout, stderr } = self.run(arguments, "");
        assert!(!succeeded, "etcdctl {} should fail: {stdout}", arguments.join(" "));
        stderr.lines().last().unwrap_or_default().to_owned()
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        without_settings(&mut command);
        command.args(["--endpoints", &self.endpoints]).args(&self.tls_flags);
        // Use long timeouts, because the machine may be busy.
        command.args(["--command-timeout", "30s", "--dial-timeout", "30s"]).args(arguments);
        command
    }

    fn run(&self, arguments: &[&str], input: &str) -> Outcome {
        let mut command = self.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // Dropping the pipe closes standard input. The write may fail, because a command that reads
        // no input may already have exited.
        child.stdin.take().unwrap().write_all(input.as_bytes()).ok();
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Outcome {
            succeeded: output.status.success(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }
}

struct Outcome {
    succeeded: bool,
    stdout: String,
    stderr: String,
}
