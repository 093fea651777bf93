//! Targets that are unmounted, lose objects, or receive forged ones.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use quorate_archive::Key as _;
use quorate_backup::continuous::Key;
use quorate_harness::clients::http::Request;
use quorate_harness::process::{Process, quorate, run_command};
use quorate_harness::{ports, wait_for};

use super::site::Site;
use crate::disaster::runtime;

#[test]
fn an_unmounted_share_is_a_failure_and_its_gap_is_filled_from_the_log() {
    let site = Site::start("");
    fs::rename(site.path("backups"), site.path("hidden")).unwrap();
    fs::create_dir(site.path("backups")).unwrap();

    site.put(3, "away");
    site.wait_for_problem("target");
    site.expect("doctor", 1, "cannot use the backup's target");
    assert!(site.archives().is_empty(), "the member has uploaded to its own disk");

    fs::rename(site.path("hidden"), site.path("backups")).unwrap();
    site.wait_for_upload();
    let report = site.expect("snapshot status @/backups", 0, "Restorable from revision 1 ");
    assert!(report.contains("to revision 4 ") && !report.contains("Warning"), "{report}");
}

#[test]
#[ignore = "needs user namespaces"]
fn a_follower_reports_a_share_that_only_its_host_lacks() {
    quorate_harness::programs::require_user_namespaces();
    let mut site = Site::new(3, "").started();
    let follower = (runtime().block_on(site.cluster.leader()) + 1) % 3;

    let mount = format!("mount -t tmpfs none {} && exec \"$@\"", site.path("backups").display());
    let wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", &mount, "-"];
    site.cluster.members[follower].wrapper = wrapper.map(str::to_owned).into();
    site.restart(follower, "--backup-url @/backups");

    site.wait_for_problem("target");
    site.expect("doctor", 1, &format!("n{} cannot use the backup's target", follower + 1));
}

#[test]
fn an_unusable_target_prevents_no_start_and_a_lost_one_is_filled_on_request() {
    let mut site = Site::start("");
    site.put(1, "old");
    let archive = site.archives().remove(0);
    fs::rename(site.path("backups"), site.path("lost")).unwrap();
    fs::write(site.path("backups"), "").unwrap();

    site.restart(0, "--backup-url @/backups");
    site.put(1, "new");
    site.wait_for_problem("target");

    fs::remove_file(site.path("backups")).unwrap();
    let advice = format!("mkdir -p {}", archive.display());
    site.wait_for("the advice", |status| status["backup"]["error"].to_string().contains(&advice));
    fs::create_dir_all(archive).unwrap();

    site.wait_for_upload();
    site.expect_restorable("", 3);
    site.expect("doctor --skip disk,quorum", 3, "does not cover the whole retention");
}

#[test]
fn a_log_that_was_compacted_during_an_outage_leaves_a_reported_gap() {
    let site = Site::start("--snapshot-log-bytes=65536 --snapshot-trailing-bytes=1024");
    fs::rename(site.path("backups"), site.path("hidden")).unwrap();
    site.compact_log();
    fs::rename(site.path("hidden"), site.path("backups")).unwrap();

    site.wait_for_problem("gap");

    // Until a log follows the new checkpoint, the missing entries may still be on their way.
    // A write before the upload could become a part of the checkpoint, and no log would follow.
    site.wait_for_upload();
    site.put(1, "v");
    site.wait_for_upload();
    site.expect("snapshot status @/backups", 0, "Warning: the log has a gap");
}

#[test]
fn a_missing_tail_and_a_huge_object_are_uploaded_again() {
    let mut site = Site::start("");
    for _ in 0..3 {
        site.put(1, "v");
        site.wait_for_upload();
    }

    // The file is sparse. A leader that loaded it would run out of memory.
    let [.., huge, last] = &site.log_objects()[..] else { panic!("there are three objects") };
    File::options().write(true).open(huge).unwrap().set_len(1 << 40).unwrap();
    fs::remove_file(last).unwrap();

    site.wait_for_log("objects have disappeared");
    site.wait_for_log("the backup has resumed");
    for revision in 2..=4 {
        site.expect_restorable(&format!("--at {revision}"), revision);
    }
}

#[test]
fn the_status_reports_a_wrong_bit_before_and_after_its_repair() {
    let mut site = Site::start("");
    site.put(1, "v");
    site.wait_for_upload();
    site.cluster.members[0].stop();

    let last = site.log_objects().pop().unwrap();
    let mut content = fs::read(&last).unwrap();
    content[0] ^= 1;
    fs::write(last, content).unwrap();
    site.expect("snapshot status @/backups", 1, "damaged or forged");

    site.cluster.start_all();
    site.wait_for_log("the backup has resumed");
    site.expect("snapshot status @/backups", 0, "another object has its entries");
    site.expect_restorable("--at 2", 2);
}

#[test]
fn forged_checkpoints_make_the_leader_delete_no_real_one() {
    let site = Site::start("--backup-key-file @/key --backup-retention 2s");
    let real =
        site.find(".manifest").into_iter().find(|it| it.to_str().unwrap().contains("-check"));
    let real = real.unwrap();

    // The names claim a later index, and both the oldest and the newest age.
    let name = real.file_name().unwrap().to_str().unwrap();
    for uptime in ["0", "9000000000"] {
        let mut parts = Vec::from_iter(name.split('-'));
        parts[2] = "9999";
        parts[4] = uptime;
        fs::write(real.with_file_name(parts.join("-")), "").unwrap();
    }

    runtime().block_on(wait_for("the expiry", async || {
        site.put(1, "v");
        (!real.exists()).then_some(())
    }));
    site.wait_for_upload();
    site.expect("snapshot status @/backups --key-file @/key", 0, "is unknown, and ignored");
}

#[test]
fn a_forged_command_in_an_archive_without_a_key_is_an_error() {
    let mut site = Site::start("");
    site.put(1, "VALUE");
    site.cluster.members[0].stop();

    // The value moves from field 2 of the put to the unknown field 9.
    let file = site.log_objects().pop().unwrap();
    let path = file.strip_prefix(site.path("backups")).unwrap().to_str().unwrap();
    let mut content = Vec::from(Key::default().open(path, fs::read(&file).unwrap()).unwrap());
    let field = content.windows(7).position(|it| it == b"\x12\x05VALUE").unwrap();
    content[field] = 9 << 3 | 2;
    let sealed = Key::default().seal(path, content).unwrap();
    fs::write(&file, sealed).unwrap();

    let report = site.expect("snapshot status @/backups", 1, "has a command that is unknown");
    assert!(report.contains(path), "{report}");
}

#[test]
fn only_an_administrator_sees_the_target_and_its_errors() {
    let mut site = Site::new(1, "");
    fs::write(site.path("password"), "secret").unwrap();
    site.set_flags(
        0,
        "--backup-url @/unmounted/backups --root-password-file @/password --bcrypt-cost 4",
    );
    site.cluster.start_all();
    site.expect("--user root:secret user add nobody:secret", 0, "");

    let port = site.cluster.members[0].client_port;
    let backup = |user: &str| {
        let login = format!(r#"{{"name":"{user}","password":"secret"}}"#);
        let token = Request::new("POST", "/v3/auth/authenticate").body(login).send(port).unwrap();
        let token = token.json()["token"].as_str().unwrap().to_owned();
        let status = Request::new("GET", "/status").header("Authorization", &token).send(port);
        status.unwrap().json()["backup"].to_string()
    };

    let has_error = async || backup("root").contains("mount the share").then_some(());
    runtime().block_on(wait_for("the error", has_error));
    let public = backup("nobody");
    assert!(public.contains("target") && !public.contains("unmounted"), "{public}");
}

#[test]
#[ignore = "needs openssl"]
fn a_self_signed_server_is_trusted_through_the_ca_bundle() {
    quorate_harness::programs::require_openssl();
    let directory = tempfile::tempdir().unwrap();
    let openssl = |line: &str| {
        let mut command = Command::new("openssl");
        command.args(line.split(' ')).current_dir(&directory).stdin(Stdio::null());
        command
    };

    let request = "req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=s3 \
                   -addext subjectAltName=IP:127.0.0.1";
    assert_eq!(run_command(&mut openssl(request)).code, Some(0));
    let address = format!("127.0.0.1:{}", ports::free());
    let serve = format!("s_server -www -cert cert -key key -accept {address}");
    let _server = Process::spawn(&mut openssl(&serve));
    runtime().block_on(wait_for("the server", async || TcpStream::connect(&address).ok()));

    let error_with = |bundle: &str| {
        let mut command = quorate(&["snapshot", "status", "s3://bucket"]);
        command.env("AWS_ENDPOINT_URL", format!("https://{address}")).env("NO_PROXY", "*");
        command.envs([("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")]);
        run_command(command.env("AWS_CA_BUNDLE", bundle).current_dir(&directory)).stderr
    };

    // The server answers with a page of HTML, which only a trusted connection can show.
    let [untrusted, trusted] = ["", "cert"].map(error_with);
    assert!(untrusted.contains("set AWS_CA_BUNDLE"), "{untrusted}");
    assert!(
        trusted.contains("not that of S3") || trusted.contains("has no continuous backup"),
        "{trusted}"
    );
}
