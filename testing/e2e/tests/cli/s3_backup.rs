//! A continuous backup to a real S3 server survives a crash of that server, and the loss of a disk.
//! The simulator has the crashes of members.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_harness::clients::http::Request;
use quorate_harness::process::{Process, quorate, run_command};
use quorate_harness::{Cluster, Member, ports, programs, wait_for};
use tokio::runtime::Runtime;

/// The users of the S3 server. The test creates the bucket without a signature.
const USERS: &str = r#"{"identities": [
    {"name": "anonymous", "actions": ["Admin"]},
    {"name": "member", "actions": ["Read", "Write", "List"],
     "credentials": [{"accessKey": "member", "secretKey": "secret"}]}]}"#;

/// A SeaweedFS server with the bucket `backups`.
struct S3 {
    command: Command,
    process: Process,
    port: u16,
    key_file: PathBuf,
}

impl S3 {
    fn start(weed: &Path, directory: &Path) -> Self {
        let port = ports::free();
        let key_file = directory.join("key");
        fs::write(&key_file, [7; 32]).unwrap();
        fs::write(directory.join("users.json"), USERS).unwrap();
        let mut command = Command::new(weed);
        command.args(["server", "-ip=127.0.0.1", "-dir=.", "-s3", "-s3.port.iceberg=0"]);
        command.args(["-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        command.args([
            "-s3.config=users.json",
            "-master.telemetry=false",
            &format!("-s3.port={port}"),
        ]);
        for name in ["master.port", "volume.port", "filer.port"] {
            command.arg(format!("-{name}={}", ports::free()));
        }
        for service in ["master", "volume", "filer", "s3"] {
            command.arg(format!("-{service}.port.grpc={}", ports::free()));
        }
        command.current_dir(directory).env("TMPDIR", directory).stdin(Stdio::null());
        Self { process: Process::spawn(&mut command), command, port, key_file }
    }

    fn variables(&self) -> [String; 5] {
        [
            format!("AWS_ENDPOINT_URL=http://127.0.0.1:{}", self.port),
            "AWS_ACCESS_KEY_ID=member".to_owned(),
            "AWS_SECRET_ACCESS_KEY=secret".to_owned(),
            "NO_PROXY=127.0.0.1".to_owned(),
            format!("QUORATE_BACKUP_KEY_FILE={}", self.key_file.display()),
        ]
    }

    /// Runs a command that must succeed, and returns its output.
    fn succeeds(&self, line: &str) -> String {
        let mut command = quorate(&Vec::from_iter(line.split_whitespace()));
        command.envs(self.variables().iter().filter_map(|it| it.split_once('=')));
        let outcome = run_command(&mut command);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    }

    fn restore(&self, member: &Member, at: &str) {
        let Member { name, data_dir, initial_cluster, token, .. } = member;
        self.succeeds(&format!(
            "snapshot restore s3://backups/test {at} --bump-revision 0 --name {name} \
             --initial-cluster {initial_cluster} --initial-cluster-token {token} --data-dir {}",
            data_dir.display()
        ));
    }
}

/// Waits until the archive has a revision.
async fn wait_for_upload(member: &Member, revision: i64) {
    wait_for("the upload", async || {
        let status = Request::new("GET", "/status").send(member.client_port).ok()?.json();
        (status["backup"]["revision"] == revision).then_some(())
    })
    .await;
}

#[test]
#[ignore = "needs SeaweedFS"]
fn an_archive_in_s3_outlives_a_crash_of_its_server_and_the_disk() {
    let weed = programs::require("QUORATE_TEST_SEAWEEDFS", &["weed"], "install SeaweedFS");
    let runtime = Runtime::new().unwrap();
    let directory = tempfile::tempdir().unwrap();

    let mut s3 = S3::start(&weed, directory.path());
    runtime.block_on(wait_for("the bucket", async || {
        let response = Request::new("PUT", "/backups").send(s3.port).ok()?;
        (response.parts().0 == 200).then_some(())
    }));

    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    member.wrapper = ["env".to_owned()].into_iter().chain(s3.variables()).collect();
    member.flags.push("--backup-url=s3://backups/test".into());
    member.start();
    runtime.block_on(wait_for_upload(member, 1));

    let put = format!("--endpoints {} put k", member.client_url());
    s3.succeeds(&format!("{put} before"));
    runtime.block_on(wait_for_upload(member, 2));

    s3.process.kill();
    s3.succeeds(&format!("{put} during"));
    s3.process = Process::spawn(&mut s3.command);
    runtime.block_on(wait_for_upload(member, 3));
    member.kill();

    s3.succeeds("snapshot status s3://backups/test");
    for (at, expected) in [("--at 2", "k\nbefore\n"), ("", "k\nduring\n")] {
        let mut restored = Cluster::new(1);
        s3.restore(&restored.members[0], at);
        restored.start_all();

        let get = format!("--endpoints {} get k", restored.members[0].client_url());
        assert_eq!(s3.succeeds(&get), expected);
    }
}
