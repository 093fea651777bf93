//! The revisions of a cluster that begins with `--force-new-cluster`.

use quorate_client::{Error, ErrorKind, PutOptions, RangeOptions};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member};

const FORCE: &str = "--force-new-cluster";

/// The revision that selects the current state.
const CURRENT: i64 = 0;

/// The revision of the survivor's last write.
const SURVIVING: i64 = 2;

#[tokio::test]
async fn a_forced_cluster_raises_its_revision_once_and_rejects_the_earlier_ones() {
    let mut cluster = with_one_write().await;
    let survivor = &mut cluster.members[0];
    restart(survivor, &[FORCE]);
    let raised = read_at(survivor, CURRENT).await.unwrap();

    for earlier in [SURVIVING, SURVIVING + 1_000_000] {
        let error = read_at(survivor, earlier).await.unwrap_err();
        assert_eq!(error.kind(), Some(ErrorKind::Compacted));
    }

    for flags in [&[FORCE][..], &[]] {
        restart(survivor, flags);
        assert_eq!(read_at(survivor, CURRENT).await.unwrap(), raised, "{flags:?}");
    }
}

#[tokio::test]
async fn a_bump_of_zero_keeps_the_revision_and_the_history() {
    let mut cluster = with_one_write().await;
    let survivor = &mut cluster.members[0];

    for flags in [&[FORCE, "--bump-revision=0"][..], &[]] {
        restart(survivor, flags);
        assert_eq!(read_at(survivor, SURVIVING - 1).await.unwrap(), SURVIVING, "{flags:?}");
    }
}

async fn with_one_write() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.members[0].client(WAIT_MAX).put("k", "v", PutOptions::new()).await.unwrap();
    cluster
}

fn restart(member: &mut Member, flags: &[&str]) {
    member.kill();
    member.flags = flags.iter().map(ToString::to_string).collect();
    member.start();
    member.wait_until_ready();
}

/// Reads a key at `revision`, and returns the member's current revision.
async fn read_at(member: &Member, revision: i64) -> Result<i64, Error> {
    let found = member.client(WAIT_MAX).get("k", RangeOptions::new().revision(revision)).await?;
    Ok(found.header.unwrap().revision)
}
