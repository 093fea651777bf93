//! If one member's disk is full, all members report its alarm until space is freed.
//!
//! That member's data directory is on a small private file system. The test is skipped, with a
//! message, if it cannot mount one.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use quorate_client::{CompactOptions, DeleteOptions, PutOptions};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use tokio::runtime::Builder;
use tonic::transport::Endpoint;

use crate::support::cluster::{Cluster, Member};
use crate::support::http::{Answer, Request};
use crate::support::process::WAIT_MAX;
use crate::support::{exclusive, wait_for};

/// A script that mounts 64 MB at `$0`, fills most of it, and runs the remaining arguments.
const ON_SMALL_DISK: &str = r#"
    mkdir -p "$0" && mount -t tmpfs -o size=64m tmpfs "$0" &&
    head -c 40000000 /dev/zero > "$0/ballast" && exec "$@"
"#;

/// The number of 1 MB puts that is sure to fill the remaining space of the small disk.
const PUTS_MAX: usize = 60;

fn get(member: &Member, path: &str) -> Answer {
    Request::new("GET", path).send(member.client_port).unwrap()
}

async fn alarms(member: &Member, action: AlarmAction) -> Vec<AlarmMember> {
    let endpoint = Endpoint::from_shared(member.client_url()).unwrap();
    let mut client = MaintenanceClient::new(endpoint.connect().await.unwrap());
    let request = AlarmRequest { action: action.into(), ..AlarmRequest::default() };
    client.alarm(request).await.unwrap().into_inner().alarms
}

/// Writes one megabyte, and returns true if the cluster accepted it.
async fn put(member: &Member) -> bool {
    let client = member.client(WAIT_MAX);
    client.put("key", vec![b'x'; 1_000_000], PutOptions::new()).await.is_ok()
}

#[test]
fn a_full_disk_shows_until_there_is_space_again() {
    on_small_disk(&[], fill_and_free);
}

#[test]
fn a_member_with_a_full_disk_does_not_sustain_its_quota_alarm() {
    on_small_disk(&["--quota-backend-bytes=500000"], async |full, other, _| {
        // Rejected writes in a session still fill the log.
        wait_for("the disk is full", async || {
            put(other).await;
            get(full, "/readyz").body.contains("[-]space failed").then_some(())
        })
        .await;
        assert!(!put(other).await);
        let client = other.client(WAIT_MAX);
        let delete = async || client.delete("key", DeleteOptions::new()).await.ok()?.header;
        let revision = wait_for("the key is deleted", delete).await.revision;
        client.compact(revision, CompactOptions::new()).await.unwrap();
        let write = async || client.put("key", "", PutOptions::new()).await.ok();
        wait_for("the alarm is cleared", write).await;
    });
}

/// Runs `test` with a member that has `flags` and a small disk, another member, and the ballast.
fn on_small_disk(flags: &[&str], test: impl AsyncFnOnce(&Member, &Member, &Path)) {
    let _guard = exclusive();
    let mount = ["-rm", "mount", "-t", "tmpfs", "tmpfs", "/mnt"];
    let mounted = Command::new("unshare").args(mount).output();
    if !mounted.is_ok_and(|output| output.status.success()) {
        let text = "skipped: a full disk: this process may not mount a file system";
        writeln!(io::stderr().lock(), "{text}").unwrap();
        return;
    }
    let mut cluster = Cluster::new(3);
    let volume = cluster.members[0].data_dir.with_file_name("volume");
    let small = &mut cluster.members[0];
    small.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
    small.data_dir = volume.join("n1");
    let wrapper = ["unshare", "-rm", "sh", "-c", ON_SMALL_DISK, volume.to_str().unwrap()];
    small.wrapper = wrapper.map(str::to_owned).to_vec();
    cluster.start_all();
    let process = cluster.members[0].process().id();
    let ballast = format!("/proc/{process}/root{}/ballast", volume.display());
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(test(&cluster.members[0], &cluster.members[1], Path::new(&ballast)));
}

async fn fill_and_free(full: &Member, other: &Member, ballast: &Path) {
    for _ in 0..PUTS_MAX {
        if get(full, "/health").status != 200 {
            break;
        }
        put(other).await;
    }
    let health = get(full, "/health");
    assert_eq!(health.parts(), (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#));
    assert_eq!(get(full, "/health?exclude=NOSPACE&serializable=true").status, 200);
    let ready = get(full, "/readyz");
    assert!(ready.status == 503 && ready.body.contains("[-]space failed"), "{ready:?}");
    assert!(!put(full).await, "the full member refuses writes");

    // The other members accept writes, even if the full member was the leader.
    wait_for("the others take writes", async || put(other).await.then_some(())).await;
    wait_for("the other is healthy", async || (get(other, "/health").status == 200).then_some(()))
        .await;
    let member_id = full.status().await.unwrap().header.unwrap().member_id;
    let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    for member in [full, other] {
        wait_for("the alarm is listed", async || {
            (alarms(member, AlarmAction::Get).await == [alarm]).then_some(())
        })
        .await;
        let errors = member.status().await.unwrap().errors;
        assert_eq!(errors, [format!("memberID:{member_id} alarm:NOSPACE")]);
    }
    assert_eq!(alarms(full, AlarmAction::Deactivate).await, [], "it lasts as long as its cause");
    assert_eq!(alarms(full, AlarmAction::Get).await, [alarm]);

    fs::remove_file(ballast).unwrap();
    for member in [full, other] {
        wait_for("no alarm is left", async || {
            (alarms(member, AlarmAction::Get).await.is_empty()).then_some(())
        })
        .await;
    }
    assert_eq!(get(full, "/health").status, 200);
    assert!(put(full).await, "there is space again");
}
