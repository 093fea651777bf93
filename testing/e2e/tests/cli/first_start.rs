//! The ways in which a member gets its first data: `--join` and `--initial-restore`.

use std::fs;
use std::process::Command;

use quorate_harness::process::{Outcome, Process, quorate, run_command};
use quorate_harness::{Cluster, Member, wait_for};
use tokio::runtime::Runtime;

const READY: &str = "ready to serve client requests";

/// Returns the command of a member that has no list of founders, and joins through `urls`.
fn joining(member: &Member, urls: &str) -> Command {
    let mut command = quorate(&["serve", "--join", urls]);
    for pair in member.arguments().chunks(2) {
        if !pair[0].starts_with("--initial-") {
            command.args(pair);
        }
    }
    command
}

fn start_ready(command: &mut Command) -> Process {
    let process = Process::spawn(command);
    process.stderr.wait_for(READY);
    process
}

/// Returns a member with its directory beside that of `other`.
fn newcomer(name: &str, other: &Member) -> Member {
    Member::new(name, other.data_dir.parent().unwrap())
}

fn try_call(member: &Member, line: &str) -> Outcome {
    let mut command = quorate(&["--command-timeout=30s", "--endpoints", &member.client_url()]);
    run_command(command.args(line.split(' ')))
}

/// Runs a client command that must succeed, and returns its output.
fn call(member: &Member, line: &str) -> String {
    let outcome = try_call(member, line);
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome.stdout
}

/// Asserts that a start fails with this text, before it has written anything.
fn assert_refused(command: &mut Command, member: &Member, text: &str) {
    let outcome = run_command(command);
    assert!(outcome.code == Some(1) && outcome.stderr.contains(text), "{outcome:?}");
    assert!(!member.data_dir.exists());
}

#[test]
fn a_join_survives_a_kill_at_each_step() {
    let cluster = Cluster::start(1);
    let founder = &cluster.members[0];
    let url = founder.client_url();
    call(founder, "put key value");

    let kill_after = |member: &Member, text: &str| {
        let mut process = Process::spawn(&mut joining(member, &url));
        process.stderr.wait_for(text);
        process.kill();
    };

    for step in ["request", "addition", "identity", "start", "vote"] {
        let mut new = newcomer(step, founder);
        let add = format!("member add {} --peer-urls {}", new.name, new.peer_url());
        match step {
            // The cluster has applied the request, and its response is lost.
            "request" => drop(call(founder, &add)),
            "addition" => kill_after(&new, "added this member"),
            // A founder that waits for another leaves an identity and a log without entries.
            "identity" => {
                call(founder, &add);
                new.initial_cluster =
                    format!("{}={},b=http://127.0.0.1:1", new.name, new.peer_url());
                new.start();
                new.process().stderr.wait_for("member started");
                new.kill();
            }
            "start" => kill_after(&new, "member started"),
            _ => kill_after(&new, READY),
        }

        let _process = start_ready(&mut joining(&new, &url));
        assert_eq!(call(&new, "get key"), "key\nvalue\n", "{step}");
        assert_eq!(call(founder, "member list").lines().count(), 2, "{step}");
        call(founder, &format!("member remove {}", new.peer_url()));
    }
}

#[test]
fn a_member_that_has_lost_its_disk_joins_under_its_old_id() {
    let mut cluster = Cluster::start(3);
    let mut lost = cluster.members.remove(2);
    let before = call(&cluster.members[0], "member show n3");
    lost.kill();
    fs::remove_dir_all(&lost.data_dir).unwrap();

    let _process = start_ready(&mut joining(&lost, &cluster.members[0].client_url()));
    let after = call(&lost, "member show n3");
    assert_eq!(after.split(',').next(), before.split(',').next());
}

#[test]
fn two_members_join_at_once_and_outlive_the_founder() {
    let mut cluster = Cluster::start(1);
    let new = ["n2", "n3"].map(|name| newcomer(name, &cluster.members[0]));
    call(&cluster.members[0], "put key value");

    // Both have the same list, which begins with a URL at which nobody listens.
    let urls = format!("http://127.0.0.1:1,{}", cluster.members[0].client_url());
    let processes = new.each_ref().map(|member| Process::spawn(&mut joining(member, &urls)));
    for process in &processes {
        process.stderr.wait_for(READY);
    }

    // With data, they need none of the URLs. They have a quorum only if both of them vote.
    drop(processes);
    cluster.members[0].kill();
    let processes = new.each_ref().map(|member| Process::spawn(&mut joining(member, &urls)));
    for (member, process) in new.iter().zip(&processes) {
        process.stderr.wait_for(READY);
        assert_eq!(call(member, "get key"), "key\nvalue\n");
    }
    assert_eq!(call(&new[0], "member list").lines().count(), 3);
}

#[test]
fn a_join_needs_the_rights_of_member_add() {
    let cluster = Cluster::start(1);
    let founder = &cluster.members[0];
    for line in
        ["user add app:app", "user add root:secret", "user grant-role root root", "auth enable"]
    {
        call(founder, line);
    }

    let new = newcomer("n2", founder);
    let command = || joining(&new, &founder.client_url());
    assert_refused(&mut command(), &new, "set QUORATE_USER");
    assert_refused(command().env("QUORATE_USER", "app:app"), &new, "permission denied");
    assert_refused(command().env("QUORATE_ROOT_PASSWORD", "wrong"), &new, "authentication failed");
    assert_eq!(call(founder, "member list --user root:secret").lines().count(), 1);

    let process = start_ready(command().env("QUORATE_ROOT_PASSWORD", "secret"));
    drop(process);
    start_ready(&mut command());
}

#[test]
fn a_join_under_mutual_tls_uses_a_folder_of_a_client() {
    let pki = Cluster::new_tls(2).pki();
    let mut cluster = Cluster::new(1).with_tls(&pki);
    cluster.start_all();
    let mut new = newcomer("n2", &cluster.members[0]);
    new.pki = Some(pki.clone());

    // With the founder's token, the newcomer derives the founder's id, and so checks its name.
    let arguments = cluster.members[0].arguments();
    let token = arguments.chunks(2).filter(|pair| pair[0] == "--initial-cluster-token").flatten();
    let command = || {
        let mut command = joining(&new, &cluster.members[0].client_url());
        command.args(token.clone());
        command
    };
    assert_refused(&mut command(), &new, "QUORATE_CLIENT_CERTS");
    start_ready(command().env("QUORATE_CLIENT_CERTS", pki.folder("root")));
}

#[test]
fn a_forgotten_join_is_reported_once() {
    let mut cluster = Cluster::start(3);
    let founder = &cluster.members[0];
    let mut new = newcomer("n4", founder);
    new.initial_cluster = format!("{},n4={}", founder.initial_cluster, new.peer_url());
    new.start();

    let advice = "let it join through a running member";
    for member in &mut cluster.members {
        member.process().stderr.wait_for(advice);
    }
    let log = &new.process().stderr;
    log.wait_for(advice);
    log.wait_for("a new cluster starts once all initial members are running");
    assert_eq!(log.text().matches(advice).count(), 1, "{}", log.text());
}

#[test]
fn a_join_trusts_the_ca_of_the_member_instead_of_those_of_the_system() {
    let pki = Cluster::new_tls(2).pki();
    let other_pki = Cluster::new_tls(2).pki();
    let mut cluster = Cluster::new(1).with_tls(&pki);
    cluster.start_all();

    let root = pki.folder("root");
    let address = format!("127.0.0.1:{}", cluster.members[0].client_port);
    let command = |member: &Member| {
        let mut command = joining(member, &address);
        command.env("QUORATE_CERT", root.join("client.crt"));
        command.env("QUORATE_KEY", root.join("client.key"));
        command
    };

    let mut new = newcomer("n2", &cluster.members[0]);
    new.pki = Some(other_pki);
    assert_refused(command(&new).env("SSL_CERT_FILE", root.join("ca.crt")), &new, "QUORATE_CACERT");

    new.pki = Some(pki);
    start_ready(&mut command(&new));
}

#[test]
fn a_member_with_tls_sends_no_credentials_in_clear_text() {
    let cluster = Cluster::start(1);
    let founder = &cluster.members[0];
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        call(founder, line);
    }

    let mut new = newcomer("n2", founder);
    new.pki = Some(Cluster::new_tls(2).pki());
    for (variable, value) in [
        ("QUORATE_ROOT_PASSWORD", "secret"),
        ("QUORATE_USER", "root:secret"),
        ("QUORATE_AUTH_JWT_TOKEN", "token"),
    ] {
        let mut command = joining(&new, &founder.client_url());
        assert_refused(command.env(variable, value), &new, "no credentials in clear text");
    }
}

#[test]
fn a_member_that_joins_without_the_backup_settings_is_warned() {
    let mut cluster = Cluster::new(1);
    let archive = tempfile::tempdir().unwrap();
    cluster.members[0].flags = vec![format!("--backup-url={}", archive.path().display())];
    cluster.start_all();

    let new = newcomer("n2", &cluster.members[0]);
    let process = start_ready(&mut joining(&new, &cluster.members[0].client_url()));
    process.stderr.wait_for("n2 has no --backup-url");
}

#[test]
fn a_removed_member_keeps_its_data_until_it_is_added_again() {
    let mut cluster = Cluster::start(2);
    let mut removed = cluster.members.remove(1);
    let founder = &cluster.members[0];
    call(founder, "put key value");
    call(founder, "member remove n2");
    assert!(removed.ended().success());

    removed.flags = vec!["--wait-if-removed".into()];
    removed.start();
    removed.process().stderr.wait_for_times("cannot join yet", 2);
    assert!(removed.files().join("removed").exists());
    assert_eq!(try_call(founder, "member show n2").code, Some(3));

    call(founder, &format!("member add n2 --peer-urls {}", removed.peer_url()));
    removed.wait_until_ready();
    assert_eq!(call(&removed, "get key"), "key\nvalue\n");
    assert_eq!(call(founder, &format!("member show {}", removed.peer_url())).lines().count(), 1);
}

/// Returns a stopped cluster of one member, and the path of its backup with `key`.
fn backup() -> (Cluster, String) {
    let mut source = Cluster::start(1);
    let member = &mut source.members[0];
    let file = member.data_dir.with_file_name("backup.snap").display().to_string();

    call(member, "put key value");
    call(member, &format!("snapshot save {file}"));
    member.kill();
    (source, file)
}

#[test]
fn a_forgotten_initial_restore_does_no_harm() {
    let (_source, file) = backup();
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        member.flags = vec![format!("--initial-restore={file}")];
    }
    cluster.start_all();
    assert_eq!(call(&cluster.members[0], "get key"), "key\nvalue\n");
    call(&cluster.members[0], "put key later");

    // The empty member finds no running cluster, so it restores the backup once more.
    cluster.members.iter_mut().for_each(Member::kill);
    let [lost, others @ ..] = &mut cluster.members[..] else { unreachable!() };
    fs::remove_dir_all(&lost.data_dir).unwrap();
    lost.start();
    lost.process().stderr.wait_for("restored the backup");

    others.iter_mut().for_each(Member::start);
    lost.wait_until_ready();
    assert_eq!(call(lost, "get key"), "key\nlater\n");
}

#[tokio::test]
async fn founders_start_from_a_point_of_an_encrypted_archive() {
    let mut source = Cluster::new(1);
    let archive = tempfile::tempdir().unwrap();
    let url = archive.path().display().to_string();
    let key = source.members[0].data_dir.with_file_name("backup.key");
    fs::write(&key, "a key of at least thirty-two bytes").unwrap();
    let key_flag = format!("--backup-key-file={}", key.display());

    source.members[0].flags = vec![format!("--backup-url={url}"), key_flag.clone()];
    source.start_all();
    let verify = || run_command(&mut quorate(&["snapshot", "status", &url, &key_flag]));
    wait_for("the archive has begun", async || (verify().code == Some(0)).then_some(())).await;

    // The first write has the revision 2.
    call(&source.members[0], "put key value");
    call(&source.members[0], "put key mistake");
    assert!(source.members[0].stop().success());

    let mut cluster = Cluster::new(2);
    for member in &mut cluster.members {
        let at = "--initial-restore-at=2".to_owned();
        member.flags = vec![format!("--initial-restore={url}"), at, key_flag.clone()];
    }
    cluster.start_all();
    assert_eq!(call(&cluster.members[1], "get key"), "key\nvalue\n");
}

#[test]
fn an_initial_restore_keeps_a_log_that_has_lost_its_identity() {
    let (mut cluster, file) = backup();
    let member = &mut cluster.members[0];
    fs::remove_file(member.files().join("identity")).unwrap();
    let file_count = || fs::read_dir(member.files()).unwrap().count();
    let before = file_count();

    let outcome = run_command(member.command().args(["--initial-restore", &file]));
    assert!(outcome.code == Some(1) && outcome.stderr.contains("no identity file"), "{outcome:?}");
    assert_eq!(file_count(), before);
}

#[test]
fn a_removed_member_keeps_a_log_that_has_lost_its_identity() {
    let mut cluster = Cluster::start(2);
    let mut removed = cluster.members.remove(1);
    call(&cluster.members[0], "member remove n2");
    assert!(removed.ended().success());
    fs::remove_file(removed.files().join("identity")).unwrap();

    let outcome = run_command(removed.command().arg("--wait-if-removed"));
    assert!(outcome.code == Some(1) && outcome.stderr.contains("no identity file"), "{outcome:?}");
}

#[test]
fn a_removed_member_returns_although_all_peers_of_its_join_have_left() {
    let cluster = Cluster::start(1);
    let founder = &cluster.members[0];
    let removed = newcomer("n2", founder);
    let successor = newcomer("n3", founder);

    let mut first_run = start_ready(&mut joining(&removed, &founder.client_url()));
    call(founder, &format!("member remove {}", removed.peer_url()));
    assert!(first_run.wait(quorate_harness::process::WAIT_MAX).success());

    let _successor_run = start_ready(&mut joining(&successor, &founder.client_url()));
    let remove_founder = format!("member remove {}", founder.peer_url());
    let is_removed = async || (try_call(&successor, &remove_founder).code == Some(0)).then_some(());
    Runtime::new().unwrap().block_on(wait_for("the removal of the founder", is_removed));

    call(&successor, &format!("member add n2 --peer-urls {}", removed.peer_url()));
    start_ready(joining(&removed, &successor.client_url()).arg("--wait-if-removed"));
}

/// Starts a member, writes `key`, and deletes its disk once the archive has that write.
fn archive_and_lose_disk(member: &mut Member, value: &str) {
    member.start();
    member.wait_until_ready();
    call(member, &format!("put key {value}"));
    member.process().stderr.wait_for("uploaded a checkpoint");

    assert!(member.stop().success());
    fs::remove_dir_all(&member.data_dir).unwrap();
}

#[test]
fn a_member_without_its_disk_serves_nothing_older_than_its_own_archive() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    let first = member.data_dir.with_file_name("first").display().to_string();
    let second = member.data_dir.with_file_name("second").display().to_string();

    member.flags = vec![format!("--backup-url={first}")];
    archive_and_lose_disk(member, "old");
    assert_refused(&mut member.command(), member, "already has a continuous backup");
    assert_refused(&mut member.command(), member, "(in the chart: startFromSnapshot)");

    member.flags = vec![format!("--backup-url={second}"), format!("--initial-restore={first}")];
    archive_and_lose_disk(member, "new");
    assert_refused(&mut member.command(), member, "has the newer archive");

    let _process = start_ready(member.command().arg(format!("--initial-restore={second}")));
    assert_eq!(call(member, "get key"), "key\nnew\n");
}

#[test]
fn a_sole_founder_with_a_backup_rejoins_the_members_that_were_added_later() {
    let mut cluster = Cluster::start(1);
    let founder = &mut cluster.members[0];
    call(founder, "put key value");
    let added = ["n2", "n3"].map(|name| newcomer(name, founder));
    let _processes =
        added.each_ref().map(|new| start_ready(&mut joining(new, &founder.client_url())));

    let target = founder.data_dir.with_file_name("target");
    fs::create_dir_all(target.join("00000000000000aa-plain")).unwrap();
    founder.kill();

    for flag in ["--backup-url", "--initial-restore"] {
        fs::remove_dir_all(&founder.data_dir).unwrap();
        let _process = start_ready(founder.command().arg(flag).arg(&target));
        assert_eq!(call(founder, "get key"), "key\nvalue\n");
    }
}

#[test]
fn a_member_that_has_founded_its_own_cluster_warns_that_it_ignores_join() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    member.kill();
    start_ready(&mut joining(member, "http://127.0.0.1:1")).stderr.wait_for("--join is ignored");
}
