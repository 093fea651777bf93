//! The last check of a run: its continuous backup is restored, and compared with the cluster.
//!
//! An upgrade also records points on its way, which the archive must still restore at the end.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_harness::process::without_settings;
use quorate_harness::{Member, Server};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{AuthenticateRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tonic::Request;
use tonic::transport::Channel;

use crate::cluster::launch;
use crate::load::ROOT_PASSWORD;
use crate::report::progress;

/// The folder of a run that receives the backup.
pub(crate) const FOLDER: &str = "backup";

/// The time within which the archive must have the cluster's last write.
const TIMEOUT: Duration = Duration::from_mins(3);
const PAUSE: Duration = Duration::from_millis(200);

/// The number of keys in one response.
const PAGE_KEYS: i64 = 100;

/// All keys at one revision.
#[derive(Debug, PartialEq)]
struct Dump {
    revision: i64,
    pairs: Vec<KeyValue>,
}

/// A state of the cluster that a program has restored from the archive.
#[derive(Debug)]
pub(crate) struct Point {
    program: PathBuf,
    original: Dump,
}

/// Checks that `program` restores the end of the archive in `directory`, and finds no fault in it.
pub(crate) async fn check(program: &Path, directory: &Path, cluster: Channel) -> Result<()> {
    let point = Point::latest(program, directory, &cluster).await?;

    let verify = ["snapshot", "status", FOLDER].map(str::to_owned);
    execute(program, directory, verify.into()).await.context("the archive has a fault")?;
    progress(format_args!("the backup restores {point}"));
    Ok(())
}

impl Point {
    /// Restores the end of the archive in `directory` with `program`. Fails unless the result has
    /// the cluster's current revision or a later one, and equals the cluster at that revision.
    pub(crate) async fn latest(
        program: &Path,
        directory: &Path,
        cluster: &Channel,
    ) -> Result<Self> {
        let wanted = retry(async || dump(cluster, 0).await).await?.revision;

        let (restored, original) = retry(async || {
            let restored = restore(program, directory, None).await?;
            let revision = restored.revision;
            ensure!(wanted <= revision, "the archive ends at revision {revision}, before {wanted}");
            Ok((restored, dump(cluster, revision).await?))
        })
        .await?;

        let point = Self { program: program.to_owned(), original };
        point.compare(&restored)?;
        Ok(point)
    }

    /// Fails unless the first program and `newest` both still restore this point from the archive.
    pub(crate) async fn check(&self, newest: &Path, directory: &Path) -> Result<()> {
        let revision = self.original.revision;
        let mut programs = vec![&*self.program, newest];
        programs.dedup();

        for program in programs {
            let name = program.display();
            let context = || format!("{name} does not restore revision {revision}");
            let restored =
                restore(program, directory, Some(revision)).await.with_context(context)?;
            self.compare(&restored).with_context(context)?;
            progress(format_args!("{name} restores {self}"));
        }
        Ok(())
    }

    fn compare(&self, restored: &Dump) -> Result<()> {
        let Dump { revision, pairs } = restored;
        let original = &self.original;

        let first = pairs.iter().zip(&original.pairs).find(|(one, other)| one != other);
        ensure!(
            restored == original,
            "the restore has {} keys at revision {revision}, instead of {self}; the first \
             difference is {first:?}",
            pairs.len()
        );
        Ok(())
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Dump { revision, pairs } = &self.original;
        write!(f, "all {} keys of revision {revision}", pairs.len())
    }
}

/// Repeats an attempt until it succeeds. After the timeout, returns its last error.
async fn retry<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match timeout(TIMEOUT, attempt()).await? {
            Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
            result => return result,
        }
    }
}

/// Restores the archive at a revision or at its end, as a single member. Reads all its keys.
async fn restore(program: &Path, directory: &Path, at: Option<i64>) -> Result<Dump> {
    let mut member = Member::new("restored", directory);
    member.server = Server::Quorate(program.to_owned());
    member.initial_cluster = format!("{}={}", member.name, member.peer_url());
    member.wrapper = launch::wrapper();
    fs::remove_dir_all(&member.data_dir).ok();

    let words = ["snapshot", "restore", "--bump-revision=0", "--write-out=json", FOLDER];
    let mut arguments = [words.map(str::to_owned).into(), member.identity()].concat();
    arguments.extend(at.map(|revision| format!("--at={revision}")));
    let output: Value = serde_json::from_slice(&execute(program, directory, arguments).await?)?;
    let revision = output["revision"].as_i64().context("the restore printed no revision")?;

    let log = File::create(member.data_dir.with_extension("log"))?;
    let _process = launch::spawn(&mut member.command(), log)?;

    // An expiring lease adds a revision that the cluster does not have, so the read names its own.
    let channel = member.channel();
    retry(async || dump(&channel, revision).await).await
}

/// Runs a command of the program, and returns its output.
async fn execute(program: &Path, directory: &Path, arguments: Vec<String>) -> Result<Vec<u8>> {
    let mut command = Command::new(program);
    without_settings(&mut command).args(arguments).current_dir(directory);

    // This thread also carries the links between the members.
    let Output { status, stdout, stderr } = spawn_blocking(move || command.output()).await??;
    ensure!(status.success(), "{}", String::from_utf8_lossy(&[stdout, stderr].concat()).trim());
    Ok(stdout)
}

/// Reads all keys at a revision, or at the current one for 0.
async fn dump(channel: &Channel, revision: i64) -> Result<Dump> {
    let login = AuthenticateRequest { name: "root".into(), password: ROOT_PASSWORD.into() };
    let token = AuthClient::new(channel.clone()).authenticate(login).await;
    let token = token.ok().map(|response| response.into_inner().token);

    let mut client = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let mut dump = Dump { revision, pairs: Vec::new() };
    loop {
        let after = dump.pairs.last().map_or(&[][..], |pair| &pair.key);
        let mut request = Request::new(RangeRequest {
            key: [after, &[0]].concat().into(),
            range_end: vec![0].into(),
            revision: dump.revision,
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        });
        if let Some(token) = &token {
            request.metadata_mut().insert("token", token.parse()?);
        }

        let page = client.range(request).await?.into_inner();
        if dump.revision == 0 {
            dump.revision = page.header.context("a response has no header")?.revision;
        }
        dump.pairs.extend(page.kvs);
        if !page.more {
            return Ok(dump);
        }
    }
}
