//! The commands of a test against a single member.

use std::process::Command;

use quorate_harness::Cluster;
use quorate_harness::process::{quorate, run_command};
use serde_json::Value;
use tempfile::TempDir;

/// A single member with the topic `t`, and the working directory of its commands.
pub(crate) struct Shell {
    pub(crate) cluster: Cluster,
    pub(crate) directory: TempDir,
}

impl Shell {
    pub(crate) fn start() -> Self {
        let shell = Self { cluster: Cluster::start(1), directory: TempDir::new().unwrap() };
        shell.succeeds("topic create t --max-deliveries 2");
        shell
    }

    pub(crate) fn line(&self, line: &str) -> String {
        format!("--endpoints {} --command-timeout 1m {line}", self.cluster.members[0].client_url())
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = quorate(&Vec::from_iter(self.line(line).split(' ')));
        command.current_dir(self.directory.path());
        command
    }

    /// Returns a worker with these flags, which runs a shell script. There, `$CLIENT` is quorate.
    pub(crate) fn worker(&self, flags: &str, script: &str) -> Command {
        let mut command = self.command(&format!("take t --exec {flags} -- sh -c"));
        let own_command = format!("{} {}", command.get_program().display(), self.line(""));
        command.arg(script).env("CLIENT", own_command);
        command
    }

    #[track_caller]
    pub(crate) fn succeeds(&self, line: &str) -> String {
        let outcome = run_command(&mut self.command(line));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    }

    #[track_caller]
    pub(crate) fn fails(&self, line: &str, code: i32, reason: &str) {
        let outcome = run_command(&mut self.command(line));
        assert!(outcome.code == Some(code) && outcome.stderr.contains(reason), "{outcome:?}");
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.succeeds(&format!("{line} --json"))).unwrap()
    }

    /// Takes a message of `t`, and returns its delivery number.
    pub(crate) fn take(&self) -> Value {
        self.json("take t --ack-within 1h")["messages"][0]["delivery"].clone()
    }

    /// Returns a field of each message of `t`, in any state.
    pub(crate) fn fields(&self, name: &str) -> Vec<Value> {
        let listed = self.json("peek t --all --max 99");
        let messages = listed["messages"].as_array().unwrap();
        messages.iter().map(|message| message[name].clone()).collect()
    }
}
