//! Data directories that etcd or `etcdutl` wrote, and etcd's treatment of quorate's directories.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::directory::{content, difference};
use quorate_harness::process::{Process, quorate, run_command, without_settings};
use quorate_harness::programs::{program, require_etcd, require_etcdutl, require_old_etcd};
use quorate_harness::{Cluster, Member, Server, ports};
use serde_json::Value;

/// The programs of one etcd release.
struct Release {
    etcd: PathBuf,
    etcdutl: PathBuf,
}

impl Release {
    fn current() -> Self {
        Self { etcd: require_etcd(), etcdutl: require_etcdutl() }
    }

    /// Starts all members as etcd. Later starts use quorate again.
    async fn start(&self, members: &mut [Member], flags: &[&str]) {
        for member in &mut *members {
            member.process = Some(Process::spawn(self.command(member).args(flags)));
        }
        serving(members).await;
    }

    fn command(&self, member: &mut Member) -> Command {
        member.server = Server::Etcd(self.etcd.clone());
        let command = member.command();
        member.server = Server::Quorate(program().into());
        command
    }

    fn restore(&self, file: &Path, flags: &[String]) {
        let mut command = Command::new(&self.etcdutl);
        without_settings(&mut command).args(["snapshot", "restore"]).arg(file).args(flags);
        let outcome = run_command(&mut command);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }

    /// Returns a snapshot of etcd in which `key` is `saved`, and the cluster that holds the file.
    async fn snapshot(&self) -> (PathBuf, Cluster) {
        let mut cluster = Cluster::new(1);
        self.start(&mut cluster.members, &[]).await;
        let member = &mut cluster.members[0];
        let file = member.data_dir.with_extension("db");
        call(member, "put key saved");
        call(member, &format!("snapshot save --format etcd {}", file.display()));
        member.kill();
        (file, cluster)
    }

    /// Asserts that etcd stops on a stopped member's directory, and changes no file.
    fn assert_refuses(&self, member: &mut Member) {
        let before = content(&member.data_dir);
        let outcome = run_command(&mut self.command(member));
        assert!(
            outcome.code != Some(0) && outcome.stderr.contains("is a directory"),
            "{outcome:?}"
        );
        assert_eq!(difference(&before, &content(&member.data_dir)), None);
    }
}

async fn serving(members: &mut [Member]) {
    for member in members {
        member.wait_until_serving().await;
    }
}

async fn start(members: &mut [Member]) {
    members.iter_mut().for_each(Member::start);
    serving(members).await;
}

/// Runs a client command that must succeed.
#[track_caller]
fn call(member: &Member, line: &str) -> String {
    let mut command = quorate(&Vec::from_iter(line.split(' ')));
    command.args(["--endpoints", &member.client_url(), "--command-timeout", "60s"]);
    let outcome = run_command(&mut command);
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome.stdout
}

/// Returns the cluster's id, and the id, name and peer URLs of each member.
async fn ids(member: &Member) -> (u64, Vec<String>) {
    let list = call(member, "member list");
    let fields = |line: &str| {
        let fields: Vec<_> = line.split(", ").collect();
        [fields[0], fields[2], fields[3]].join(" ")
    };
    let mut members: Vec<_> = list.lines().map(fields).collect();
    members.sort();
    (member.status().await.unwrap().header.unwrap().cluster_id, members)
}

/// Asserts that quorate refuses to start, and changes no file.
#[track_caller]
fn assert_refused(member: &Member, text: &str) {
    let before = content(&member.data_dir);
    let outcome = run_command(&mut member.command());
    assert!(outcome.code == Some(1) && outcome.stderr.contains(text), "{outcome:?}");
    assert_eq!(difference(&before, &content(&member.data_dir)), None);
}

#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn members_start_from_the_output_of_etcdutl_whatever_their_flags_list() {
    start_from_etcdutl(&Release::current()).await;
}

async fn start_from_etcdutl(release: &Release) {
    let (file, _source) = release.snapshot().await;
    let mut cluster = Cluster::new(3);
    let first = &cluster.members[0];
    let list = first.initial_cluster.clone();
    let token = first.token.clone();
    let restored = quorate_backup::initial_cluster::Cluster::parse(&list, &token).unwrap();
    for member in &mut cluster.members {
        release.restore(&file, &member.identity());
        member.token = "old".into();
        member.initial_cluster = format!("{}={}", member.name, member.peer_url());
    }
    cluster.members[2].flags.push("--initial-cluster-state=existing".into());
    let original = fs::read(cluster.members[0].files()).unwrap();
    start(&mut cluster.members).await;
    let (id, members) = ids(&cluster.members[1]).await;
    assert_eq!((id, members.len()), (restored.id, 3));
    for it in &restored.members {
        let expected = format!("{:x} {} {}", it.id, it.name, it.peer_urls[0]);
        assert!(members.iter().any(|line| line.ends_with(&expected)), "{members:?}");
    }
    assert_eq!(call(&cluster.members[2], "get key"), "key\nsaved\n");
    call(&cluster.members[1], "put key later");

    // A restart imports nothing, and etcd cannot return to its stale files.
    let first = &mut cluster.members[0];
    first.kill();
    assert!(fs::read(first.files().with_extension("etcd")).unwrap() == original);
    release.assert_refuses(first);
    start(&mut cluster.members[..1]).await;
    assert_eq!(call(&cluster.members[0], "get key"), "key\nlater\n");

    // A member that is restored again stays outside the cluster.
    let first = &mut cluster.members[0];
    first.kill();
    fs::remove_dir_all(&first.data_dir).unwrap();
    first.initial_cluster = list;
    first.token = token;
    release.restore(&file, &first.identity());
    first.start();
    first.process().stderr.wait_for("A restored directory never joins an existing cluster");

    // Without `member`, it has no data and rejoins.
    first.kill();
    fs::remove_dir_all(first.data_dir.join("member")).unwrap();
    start(&mut cluster.members[..1]).await;
    assert_eq!(call(&cluster.members[0], "get key"), "key\nlater\n");
}

#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn a_bump_is_kept_and_members_with_different_bumps_refuse_each_other() {
    let release = Release::current();
    let (file, _source) = release.snapshot().await;
    let mut cluster = Cluster::new(2);
    let restore = |member: &mut Member, bump: &str| {
        let wal_dir = format!("--wal-dir={}", member.data_dir.with_extension(bump).display());
        let flags = [wal_dir.clone(), format!("--bump-revision={bump}"), "--mark-compacted".into()];
        release.restore(&file, &[&member.identity()[..], &flags].concat());
        member.flags = vec![wal_dir];
        member.start();
    };
    restore(&mut cluster.members[0], "1000");
    restore(&mut cluster.members[1], "2000");
    cluster.members[1].process().stderr.wait_for("Restore all members from the same backup");
    cluster.members[1].kill();
    fs::remove_dir_all(&cluster.members[1].data_dir).unwrap();
    restore(&mut cluster.members[1], "1000");
    serving(&mut cluster.members).await;
    let answer: Value =
        serde_json::from_str(&call(&cluster.members[1], "get key -w json")).unwrap();
    assert_eq!(answer["header"]["revision"], 1002, "{answer}");
}

#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn a_restore_of_one_member_starts_with_a_longer_list_only_if_it_named_that_member() {
    let release = Release::current();
    let (file, _source) = release.snapshot().await;
    let mut cluster = Cluster::new(3);
    let [named, unnamed, forced] = &mut cluster.members[..] else { unreachable!() };
    for member in [&mut *named, &mut *forced] {
        let only = format!("--initial-cluster={}={}", member.name, member.peer_url());
        release.restore(&file, &[member.identity(), vec![only]].concat());
    }
    forced.flags.push("--force-new-cluster".into());
    for member in [named, forced] {
        start(std::slice::from_mut(member)).await;
        member.process().stderr.wait_for("--initial-cluster is ignored");
        assert_eq!(call(member, "get key"), "key\nsaved\n");
        member.kill();
    }

    release.restore(&file, &[format!("--data-dir={}", unnamed.data_dir.display())]);
    let outcome = run_command(&mut unnamed.command());
    assert!(outcome.stderr.contains("would form separate clusters"), "{outcome:?}");
    unnamed.initial_cluster = format!("n2={}", unnamed.peer_url());
    unnamed.start();
    unnamed.wait_until_ready();
    assert!(call(unnamed, "member list").contains(&unnamed.peer_url()));
}

#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn a_stopped_single_etcd_is_imported_only_with_all_its_writes() {
    import_single_member(&Release::current()).await;
}

async fn import_single_member(release: &Release) {
    let mut cluster = Cluster::new(1);
    release.start(&mut cluster.members, &["--backend-batch-interval=1h"]).await;
    let member = &mut cluster.members[0];
    call(member, "put key first");
    let before = ids(member).await;
    let mut second = Member::new("n1", member.data_dir.parent().unwrap());
    second.initial_cluster = format!("n1={}", second.peer_url());
    let outcome = run_command(&mut second.command());
    assert!(outcome.stderr.contains("stop etcd first"), "{outcome:?}");
    call(member, "put key acknowledged");
    member.kill();
    assert_refused(member, "may lack the last writes");

    // This etcd also takes snapshots, which then list the members.
    release.start(&mut cluster.members, &["--snapshot-count=2"]).await;
    let member = &mut cluster.members[0];
    for number in 0..6 {
        call(member, &format!("put other {number}"));
    }
    member.stop();
    let wal = content(&member.data_dir.join("member/wal"));
    let (path, bytes) = wal.iter().find(|(it, _)| it.extension().unwrap() == "wal").unwrap();
    let mut damaged = bytes.clone();
    damaged[bytes.windows(12).position(|it| it == b"acknowledged").unwrap()] ^= 1;
    fs::write(path, damaged).unwrap();
    assert_refused(member, "has an invalid record");
    fs::write(path, bytes).unwrap();

    member.token = "another".into();
    start(&mut cluster.members).await;
    let member = &mut cluster.members[0];
    assert_eq!(
        call(member, "get key") + &call(member, "get other"),
        "key\nacknowledged\nother\n5\n"
    );
    assert_eq!(ids(member).await, before);

    // After a return to etcd, the next start imports etcd's later writes.
    member.kill();
    fs::remove_dir_all(member.files()).unwrap();
    fs::rename(member.files().with_extension("etcd"), member.files()).unwrap();
    release.start(&mut cluster.members, &[]).await;
    call(&cluster.members[0], "put key returned");
    // etcd commits its database before it sends a snapshot, so the crash loses nothing.
    let file = cluster.members[0].data_dir.with_extension("db");
    call(&cluster.members[0], &format!("snapshot save --format etcd {}", file.display()));
    cluster.members[0].kill();
    start(&mut cluster.members).await;
    assert_eq!(call(&cluster.members[0], "get key"), "key\nreturned\n");
}

#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn a_second_import_does_not_serve_beside_the_cluster_that_grew_from_the_first() {
    let release = Release::current();
    let (_, mut cluster) = release.snapshot().await;
    start(&mut cluster.members).await;
    let first = &mut cluster.members[0];
    let mut second = Member::new("n2", first.data_dir.parent().unwrap());
    call(first, &format!("member add n2 --peer-urls {}", second.peer_url()));
    second.initial_cluster = format!("{},n2={}", first.initial_cluster, second.peer_url());
    second.flags.push("--initial-cluster-state=existing".into());
    start(std::slice::from_mut(&mut second)).await;
    call(&second, "put key later");

    first.kill();
    fs::remove_dir_all(first.files()).unwrap();
    fs::rename(first.files().with_extension("etcd"), first.files()).unwrap();
    first.start();
    first.process().stderr.wait_for("do not see two stores");
    assert_eq!(first.ended().code(), Some(1));
}

#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn a_member_of_a_larger_etcd_is_never_imported() {
    refuse_member_of_larger_etcd(&Release::current()).await;
}

async fn refuse_member_of_larger_etcd(release: &Release) {
    let (file, _source) = release.snapshot().await;
    let mut cluster = Cluster::new(2);
    cluster.members.iter().for_each(|member| release.restore(&file, &member.identity()));
    release.start(&mut cluster.members, &[]).await;

    // A running peer could still commit, and its heartbeat would then crash the forced etcd.
    cluster.members.iter_mut().for_each(Member::kill);
    let member = &mut cluster.members[0];
    member.initial_cluster = format!("n1={}", member.peer_url());
    member.flags.push("--force-new-cluster".into());
    assert_refused(member, "'etcdctl snapshot save FILE'");

    // Once etcd has removed the other member, the directory is that of a single member.
    release.start(&mut cluster.members[..1], &[]).await;
    let member = &mut cluster.members[0];
    call(member, "put key alone");
    member.stop();
    member.flags.clear();
    start(&mut cluster.members[..1]).await;
    assert_eq!(call(&cluster.members[0], "get key"), "key\nalone\n");
}

/// Each case is the state after a crash between two steps of an import.
#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn an_interrupted_import_is_repeated_or_finished() {
    let release = Release::current();
    let (_, mut cluster) = release.snapshot().await;
    start(&mut cluster.members).await;
    let files = cluster.members[0].files();
    for (name, has_database) in [("part", true), ("new", true), ("new", false)] {
        call(&cluster.members[0], "put key staged");
        cluster.members[0].kill();
        fs::rename(&files, files.with_extension(name)).unwrap();
        if has_database {
            fs::rename(files.with_extension("etcd"), &files).unwrap();
        }
        start(&mut cluster.members).await;
        let expected = if has_database { "key\nsaved\n" } else { "key\nstaged\n" };
        assert_eq!(call(&cluster.members[0], "get key"), expected);
        assert!(files.with_extension("etcd").is_file() && !files.with_extension(name).exists());
    }
}

/// Talos recovers from a copy of the database, and the guide restores into etcd's own directory.
#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn a_database_is_restored_into_its_own_directory() {
    let release = Release::current();
    let (_, mut cluster) = release.snapshot().await;
    let member = &cluster.members[0];
    let mut command = quorate(&["snapshot", "restore", "--skip-hash-check"]);
    assert_eq!(run_command(command.arg(member.files()).args(member.identity())).code, Some(0));
    assert!(member.files().with_extension("etcd").is_file());
    start(&mut cluster.members).await;
    assert_eq!(call(&cluster.members[0], "get key"), "key\nsaved\n");
}

/// Bitnami's scripts empty a data directory that has no `member/snap`.
#[test]
fn the_directories_of_etcd_exist_before_a_member_has_joined() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    let listener = std::net::TcpListener::bind(("127.0.0.1", ports::free())).unwrap();
    member.initial_cluster += &format!(",n2=http://{}", listener.local_addr().unwrap());
    member.flags.push("--initial-cluster-state=existing".into());
    member.start();
    listener.accept().unwrap();
    assert!(["member/snap", "member/wal"].iter().all(|it| member.data_dir.join(it).is_dir()));
}

#[test]
#[ignore = "needs etcd and etcdutl"]
fn etcd_refuses_the_directory_of_quorate() {
    start_etcd_on_our_directory(&Release::current());
}

fn start_etcd_on_our_directory(release: &Release) {
    let mut cluster = Cluster::start(1);
    cluster.members[0].kill();
    release.assert_refuses(&mut cluster.members[0]);
}

#[tokio::test]
#[ignore = "needs etcd 3.4 or 3.5"]
async fn the_directories_of_older_releases_follow_the_same_rules() {
    for folder in require_old_etcd() {
        let release = Release { etcd: folder.join("etcd"), etcdutl: folder.join("etcdctl") };
        start_from_etcdutl(&release).await;
        import_single_member(&release).await;
        refuse_member_of_larger_etcd(&release).await;
        start_etcd_on_our_directory(&release);
    }
}
