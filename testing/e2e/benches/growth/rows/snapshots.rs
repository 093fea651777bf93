//! Copies of the state: snapshots, restarts, new members and the continuous backup.

use quorate_harness::Member;

use super::keys::{KEYS, PREFIX, revision, write};
use crate::lab::{Lab, STEP_TIME_MAX, expect_count, until};
use crate::meter::{Meter, settle};
use crate::series::{Row, Series};
use crate::support::metrics::Metrics;
use crate::support::{Outcome, Server};
use crate::verdict::Work::Tenfold;

pub(super) fn series() -> Vec<Series> {
    let snapshots = [
        Row::new("write keys", Tenfold, write).needed(),
        Row::command("snapshot save --force native.snap", Tenfold).needed(),
        Row::command("snapshot status native.snap", Tenfold),
        Row::command_once("snapshot restore native.snap --data-dir native"),
        Row::command("snapshot save --force --format etcd etcd.snap", Tenfold).needed(),
        Row::command_once("snapshot restore etcd.snap --data-dir etcd"),
        Row::new("restart", Tenfold, restart),
        Row::new("a new member catches up", Tenfold, catch_up),
    ];
    let backup = [
        Row::new("write and upload keys", Tenfold, upload).needed(),
        Row::command("snapshot status archive", Tenfold),
        Row::command_once("snapshot restore archive --data-dir restored"),
    ];

    vec![Series::new("snapshots", KEYS, snapshots), Series::new("continuous backup", KEYS, backup)]
}

async fn restart(lab: &mut Lab) -> Outcome<()> {
    lab.restart().await?;
    expect_count(lab.count(PREFIX).await?, lab.size)
}

/// Measures a joining member as the row's command, and removes it again.
async fn catch_up(lab: &mut Lab) -> Outcome<()> {
    let mut joiner = Member::new("n2", lab.directory());
    Server::Quorate.configure(&mut joiner);
    joiner.flags.push(format!("--join={}", lab.member().client_url()));
    joiner.start();
    let meter = Meter::from_start(joiner.process());

    until(async || Ok(joiner.status().await.is_ok_and(|status| !status.is_learner))).await?;
    joiner.wait_until_serving().await;
    settle(joiner.process()).await?;
    lab.add_command(meter.stop(joiner.process())?);

    // The first member would otherwise keep calling its peer, and never be idle.
    let status = joiner.client(STEP_TIME_MAX).status(&joiner.endpoint()).await?;
    lab.client.member_remove(status.header.unwrap_or_default().member_id).await?;
    Ok(())
}

async fn upload(lab: &mut Lab) -> Outcome<()> {
    let archive = lab.directory().join("archive");
    std::fs::create_dir(&archive)?;
    lab.cluster.members_mut()[0].flags.push(format!("--backup-url={}", archive.display()));
    lab.restart().await?;
    lab.begin().await?;

    write(lab).await?;

    let written = revision(lab).await? as f64;
    until(async || {
        let uploaded = Metrics::fetch(&lab.cluster, 0).await?.find("quorate_backup_revision");
        Ok(uploaded.is_some_and(|uploaded| written <= uploaded))
    })
    .await
}
