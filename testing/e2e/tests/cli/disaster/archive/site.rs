//! A cluster that uploads to a directory.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_harness::clients::http::Request;
use quorate_harness::process::{Outcome, run};
use quorate_harness::{Cluster, clock, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use crate::disaster::{runtime, succeeds};

pub(super) struct Site {
    pub(super) cluster: Cluster,
    directory: TempDir,
}

impl Site {
    /// Starts a single member. In `flags`, and in all commands, `@` is the site's directory.
    pub(super) fn start(flags: &str) -> Self {
        Self::new(1, flags).started()
    }

    pub(super) fn new(members: usize, flags: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut site = Self { cluster: Cluster::new(members), directory };
        fs::write(site.path("key"), "0123456789abcdef0123456789abcdef\n").unwrap();

        for member in 0..members {
            site.set_flags(member, &format!("--backup-url @/backups {flags}"));
        }
        site
    }

    pub(super) fn started(mut self) -> Self {
        self.cluster.start_all();
        self.wait_for_upload();
        self
    }

    pub(super) fn set_flags(&mut self, member: usize, flags: &str) {
        let flags = self.fill(flags);
        self.cluster.members[member].flags = flags.split_whitespace().map(str::to_owned).collect();
    }

    pub(super) fn restart(&mut self, member: usize, flags: &str) {
        self.cluster.members[member].stop();
        self.set_flags(member, flags);
        self.cluster.members[member].start();
        runtime().block_on(self.cluster.members[member].wait_until_serving());
    }

    /// Moves a member's wall clock. The first call must precede its start.
    pub(super) fn set_clock(&mut self, member: usize, seconds: i64) {
        let file = self.path(&format!("clock-{member}"));
        clock::set(&file, seconds).unwrap();

        let library = clock::library().expect("this test needs libfaketime");
        let variables = clock::variables(&library, &file).into_iter();
        let variables = variables.map(|(name, value)| format!("{name}={value}"));
        self.cluster.members[member].wrapper =
            ["env".to_owned()].into_iter().chain(variables).collect();
    }

    /// Writes until the log has lost its first entries.
    pub(super) fn compact_log(&self) {
        let directory = &self.cluster.members[0].files();
        let first = || {
            let names = fs::read_dir(directory).unwrap().map(|it| it.unwrap().file_name());
            names.filter(|name| name.as_encoded_bytes().starts_with(b"log-")).min()
        };

        let before = first().unwrap();
        let value = format!(r#"{{"value":"{}"}}"#, "x".repeat(1 << 20));
        runtime().block_on(wait_for("the compaction", async || {
            let put = Request::new("PUT", "/kv/large").body(value.clone());
            assert_eq!(put.send(self.cluster.members[0].client_port).unwrap().parts().0 / 100, 2);
            (first()? != before).then_some(())
        }));
    }

    /// Replaces a member's data directory with a restore. Returns the output.
    pub(super) fn restore(&self, member: usize, source: &str) -> String {
        let member = &self.cluster.members[member];
        fs::remove_dir_all(&member.data_dir).ok();

        let line = self.fill(&format!("snapshot restore {source} {}", member.identity().join(" ")));
        succeeds(&Vec::from_iter(line.split(' ')))
    }

    /// Checks that the end of the archive has a revision.
    pub(super) fn expect_restorable(&self, options: &str, revision: i64) {
        fs::remove_dir_all(self.path("new")).ok();
        let line = format!("snapshot restore --data-dir @/new @/backups {options}");
        self.expect(line.trim(), 0, &format!("that of revision {revision} "));
    }

    pub(super) fn put(&self, times: usize, value: &str) {
        for _ in 0..times {
            self.expect(&format!("put k {value}"), 0, "OK");
        }
    }

    pub(super) fn archives(&self) -> Vec<PathBuf> {
        children(&self.path("backups"))
    }

    /// Returns the entries of the only archive whose names contain `text`, oldest first.
    pub(super) fn find(&self, text: &str) -> Vec<PathBuf> {
        let [archive] = &self.archives()[..] else { panic!("there must be one archive") };
        let mut found = children(archive);
        found.retain(|path| path.file_name().unwrap().to_str().unwrap().contains(text));
        found
    }

    /// Returns the log objects of the only archive, oldest first.
    pub(super) fn log_objects(&self) -> Vec<PathBuf> {
        let segments = self.find("-log-").into_iter().filter(|path| path.is_dir());
        let mut objects = Vec::from_iter(segments.flat_map(|segment| children(&segment)));
        objects.sort_by_key(|path| path.file_name().unwrap().to_owned());
        objects
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn fill(&self, line: &str) -> String {
        line.replace('@', self.directory.path().to_str().unwrap())
    }

    pub(super) fn run(&self, line: &str) -> Outcome {
        self.run_at(0, line)
    }

    pub(super) fn run_at(&self, member: usize, line: &str) -> Outcome {
        let url = self.cluster.members[member].client_url();
        let line = format!("--endpoints {url} {}", self.fill(line));
        run(&Vec::from_iter(line.split(' ')))
    }

    pub(super) fn expect(&self, line: &str, code: i32, text: &str) -> String {
        let outcome = self.run(line);
        let all = format!("{}{}", outcome.stdout, outcome.stderr);
        assert!(outcome.code == Some(code) && all.contains(text), "{line}: {outcome:?}");
        all
    }

    pub(super) fn status(&self, member: usize) -> Option<Value> {
        let response =
            Request::new("GET", "/status").send(self.cluster.members[member].client_port);
        Some(response.ok()?.json())
    }

    /// Waits until the status of any member meets a condition, and returns that status.
    pub(super) fn wait_for(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let members = 0..self.cluster.members.len();
        let find = async || members.clone().filter_map(|it| self.status(it)).find(&condition);
        runtime().block_on(wait_for(what, find))
    }

    pub(super) fn wait_for_problem(&self, problem: &str) {
        self.wait_for(problem, |status| {
            status["backup"]["problems"].as_array().is_some_and(|all| all.contains(&problem.into()))
        });
    }

    /// Waits until the leader promises its current revision, and returns its status.
    pub(super) fn wait_for_upload(&self) -> Value {
        self.wait_for("the upload", |status| {
            let backup = &status["backup"];
            backup["is_uploader"] == true
                && backup["revision"].is_i64()
                && backup["revision"] == status["revision"]
                && backup["error"].is_null()
        })
    }

    pub(super) fn wait_for_log(&mut self, text: &str) {
        self.cluster.members[0].process().stderr.wait_for(text);
    }
}

/// Returns the entries of a directory without the temporary ones, oldest first.
fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().map(Result::unwrap);
    let lasting = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));

    let mut paths = Vec::from_iter(lasting.map(|entry| entry.path()));
    paths.sort_by_cached_key(|path| fs::metadata(path).and_then(|it| it.modified()).ok());
    paths
}

pub(super) fn copy_directory(from: &Path, to: &Path) {
    let status = std::process::Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.unwrap().success());
}
