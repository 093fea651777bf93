//! The load from which the compiler learns which code of the shipped binary runs often. It measures
//! nothing, and takes about two minutes. `deploy/packages/build.py` runs it like this:
//!
//!     QUORATE_BINARY=/path/to/instrumented/quorate cargo test --workspace --bench training
//!
//! The compiler optimises code that never runs here for its size. So add a load for each new kind
//! of work whose speed matters.

mod support;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_harness::pki::Pki;
use quorate_harness::process::run;
use quorate_harness::programs::WORKERS_VARIABLE;
use quorate_proto::v1::CreateTopicRequest;
use quorate_proto::v1::queue_client::QueueClient;

use support::control_plane::ControlPlane;
use support::fill::Fill;
use support::jobs::TOPIC;
use support::load::{KEYS, Work, measure};
use support::{CLIENT_TLS, Cluster, Outcome, Server, print_line, temporary_directory};

/// Each workload with its number of clients. One client and many take different paths.
const WORKLOADS: [(Work, usize); 14] = [
    (Work::Put, 1),
    (Work::Put, 128),
    (Work::SessionPut, 32),
    (Work::Txn, 128),
    (Work::Get, 1),
    (Work::Get, 128),
    (Work::Range, 32),
    (Work::WatchedPut, 8),
    (Work::LargeTxn, 1),
    (Work::LargeTxn, 32),
    (Work::LeaseGrant, 32),
    (Work::KeepAlive, 32),
    (Work::Job, 1),
    (Work::Job, 32),
];
const WORKLOAD_TIME: Duration = Duration::from_secs(3);

/// The values that a member stores in files.
const LARGE_KEYS: u64 = 5_000;
const LARGE_BYTES: usize = 8_000;

/// The load of Kubernetes: its requests per second, their total number, and its compactions.
const KUBERNETES_RATE: u64 = 500;
const KUBERNETES_REQUESTS: u64 = 10_000;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(5);

/// Makes each member take several checkpoints.
const CHECKPOINTS: &str = "--snapshot-log-bytes=16777216";

const CATCH_UP_MAX: Duration = Duration::from_secs(60);

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        train_without_tls().await?;
        train_as_control_plane().await
    })
}

async fn train_without_tls() -> Outcome<()> {
    let archive = temporary_directory()?;
    let continuous_backup = format!("--backup-url=file://{}", archive.path().display());

    // A member with few cores has another runtime than one with many. Both must be trained,
    // whichever host builds the release.
    let mut local = quorate_harness::Cluster::new_owning(temporary_directory()?, 3);
    for (member, workers) in local.members.iter_mut().zip([1, 1, 3]) {
        Server::Quorate.configure(member);
        member.flags.extend([CHECKPOINTS.into(), continuous_backup.clone()]);
        member.wrapper = vec!["env".into(), format!("{WORKERS_VARIABLE}={workers}")];
    }
    let mut cluster = Cluster::start_configured(local).await?;

    Fill::scattered(KEYS).run(&cluster, &[0, 1, 2]).await?;
    let topic = CreateTopicRequest { topic: TOPIC.into(), settings: None };
    QueueClient::new(cluster.lazy(0)?).create_topic(topic).await?;

    for (work, clients) in WORKLOADS {
        train(&cluster, work, clients).await?;
    }

    // This member later replays its log, and catches up with the large values.
    cluster.kill(0);
    cluster.wait_for_put(&[1, 2]).await?;
    Fill::scattered(LARGE_KEYS).with_value_bytes(LARGE_BYTES).run(&cluster, &[1, 2]).await?;
    cluster.start_again(0)?;
    cluster.wait_for_read(0, CATCH_UP_MAX).await?;

    // After a restart, reads find the large values only in their files.
    stop(&mut cluster)?;
    cluster.restart().await?;
    train(&cluster, Work::Get, 32).await?;

    back_up_and_restore(&cluster, temporary_directory()?.path())?;
    stop(&mut cluster)
}

async fn train(cluster: &Cluster, work: Work, clients: usize) -> Outcome<()> {
    let figure = measure(cluster, work, clients, (Duration::ZERO, WORKLOAD_TIME)).await?;
    print_line(&format!("{} ({clients}): {:.0}/s", work.name(), figure.ops))
}

fn back_up_and_restore(cluster: &Cluster, directory: &Path) -> Outcome<()> {
    let file = directory.join("backup.db").display().to_string();
    let restored = directory.join("restored").display().to_string();

    let save = ["snapshot", "save", &file, "--endpoints", &cluster.urls[0]];
    let restore = ["snapshot", "restore", &file, "--data-dir", &restored];
    for arguments in [save, restore] {
        let outcome = run(&arguments);
        if outcome.code != Some(0) {
            return Err(format!("{arguments:?} has failed: {}", outcome.stderr).into());
        }
    }
    print_line("a restart, a backup and a restore")
}

async fn train_as_control_plane() -> Outcome<()> {
    let pki = Arc::new(Pki::new(3));
    CLIENT_TLS.get_or_init(|| pki.root.clone());

    let mut plane = ControlPlane::start(&Server::Quorate, &pki, &[], COMPACTION_INTERVAL).await?;
    plane.send(KUBERNETES_RATE, KUBERNETES_REQUESTS).await?;
    print_line(&format!("{KUBERNETES_REQUESTS} requests of Kubernetes"))?;

    stop(&mut plane.into_cluster())
}

/// Stops all members with SIGTERM. A killed member would write no profile.
fn stop(cluster: &mut Cluster) -> Outcome<()> {
    for member in cluster.members_mut() {
        let status = member.stop();
        if !status.success() {
            return Err(format!("{} has ended with {status}", member.name).into());
        }
    }
    Ok(())
}
