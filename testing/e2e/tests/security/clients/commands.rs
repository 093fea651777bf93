//! The command line.

use std::io::{self, Write};
use std::process::Command;

use quorate_harness::clients::screen::Screen;
use quorate_harness::process::{Outcome, quorate, run_command};
use quorate_harness::{Cluster, ports};
use serde_json::{Value, json};

use super::start;

/// Returns a command that runs in the folder of the certificates. Leading `NAME=VALUE` words are
/// variables, as in a shell.
fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = quorate(&[]);
    command.current_dir(cluster.pki().path());
    command.env("ETCDCTL_ENDPOINTS", cluster.members[0].endpoint().authority());
    let mut words = line.split(' ').peekable();
    while let Some(word) = words.next_if(|word| word.starts_with(char::is_uppercase)) {
        command.envs(word.split_once('='));
    }
    command.args(words);
    command
}

#[track_caller]
fn succeed(cluster: &Cluster, line: &str) -> Outcome {
    let outcome = run_command(&mut command(cluster, line));
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome
}

#[track_caller]
fn fail(cluster: &Cluster, line: &str, code: i32, text: &str) {
    let outcome = run_command(&mut command(cluster, line));
    assert!(outcome.code == Some(code) && outcome.stderr.contains(text), "{line}: {outcome:?}");
    assert!(!outcome.stderr.contains("secret"), "{line}: {outcome:?}");
}

/// Starts a cluster with the user `root`, and with a certificate `guest` that names no user.
fn start_with_root(count: usize) -> Cluster {
    let cluster = start(count, &[]);
    cluster.pki().client("guest");
    succeed(&cluster, "--certs guest user add root:secret");
    succeed(&cluster, "auth --certs guest enable");
    cluster
}

#[test]
fn users_and_roles_are_managed() {
    let cluster = start_with_root(1);
    let root = |line| succeed(&cluster, &format!("{line} --certs root")).stdout;
    let json = |line| serde_json::from_str::<Value>(&root(line)).unwrap();
    assert_eq!(json("auth status --json")["enabled"], true);
    assert_eq!(root("user add ann --new-user-password old"), "User ann created\n");
    root("role add app");
    root("role grant-permission app readwrite app/ --prefix");
    root("role grant-permission app READ b d");
    root("role grant-permission app write x --from-key");
    root("role grant-permission app write --topic jobs");
    root("user grant-role ann app");
    assert_eq!(
        root("user get ann --detail"),
        "User: ann\n\nRole app\nKV Read:\n\t[app/, app0) (prefix app/)\n\t[b, d)\nKV Write:\n\
         \t/quorate/topics/jobs\n\t[app/, app0) (prefix app/)\n\t[x, <open ended>\n"
    );
    assert_eq!(
        json("role get app -w json")["perm"][2],
        json!({"key": "Yg==", "range_end": "ZA=="})
    );

    let (input, mut writer) = io::pipe().unwrap();
    writer.write_all(b"new:secret\n").unwrap();
    let mut passwd = command(&cluster, "user passwd ann --interactive=false --certs root");
    assert_eq!(run_command(passwd.stdin(input)).stdout, "Password updated\n");
    let ann = |line| format!("--certs root --user ann:new:secret {line}");
    succeed(&cluster, &ann("topic create jobs"));
    root("role revoke-permission app --topic jobs");
    fail(&cluster, &ann("send jobs m"), 1, "'ann' lacks the permission to write the topic 'jobs'");
    fail(&cluster, &ann("get other/a"), 1, "'ann' lacks the permission to read the key 'other/a'");
    fail(&cluster, &ann("user list"), 1, "'ann' lacks the role root");
    fail(&cluster, "user add bob: --certs root", 2, "password is empty");
    fail(&cluster, "user add bob --certs root", 2, "--interactive=false");

    root("user revoke-role ann app");
    assert_eq!(root("user get ann"), "User: ann\nRoles:\n");
    root("role delete app");
    root("user delete ann");
    root("user add guest --no-password");
    root("auth disable");
    assert_eq!(json("user list --json")["users"], json!(["guest", "root"]));
    assert_eq!(succeed(&cluster, "role list --certs guest").stdout, "root\n");
}

#[test]
fn the_leadership_moves_through_one_follower_whose_peers_are_unreachable() {
    let unreachable = "--advertise-client-urls=https://127.0.0.1:1";
    let cluster = start(3, &[unreachable, "--election-timeout=2000", "--leader-priority=1"]);
    cluster.pki().client("guest");
    for line in ["user add root:secret", "user add guest:secret", "auth enable"] {
        succeed(&cluster, &format!("{line} --certs guest"));
    }

    // A linearizable read ends only once n1 knows the present leader.
    let root = |line: &str| {
        succeed(&cluster, "get k --certs root");
        succeed(&cluster, &format!("move-leader {line} --certs guest --user root:secret")).stdout
    };
    root("n2");
    assert_eq!(root("--from n3"), "The member is not the leader: nothing to do\n");
    fail(&cluster, "move-leader n3 --certs guest", 1, "permission denied");

    let moved = "Leadership transferred from n2 to n3\nLeader priorities are suspended for 10m\n";
    assert_eq!(root("n3"), moved);

    let stdout = root("--from n3 --suspend-priorities 2h");
    assert!(stdout.starts_with("Leadership transferred from n3 to n"), "{stdout}");
    assert!(stdout.ends_with("suspended for 2h\n"), "{stdout}");
}

#[test]
fn commands_take_credentials_from_flags_and_variables() {
    let cluster = start_with_root(2);
    let etcdctl = "ETCDCTL_CACERT=guest/ca.crt ETCDCTL_CERT=guest/client.crt \
                   ETCDCTL_KEY=guest/client.key ETCDCTL_USER=root:secret";
    for line in
        ["status --cluster", "member list", "lock l -- true", "snapshot save f", "move-leader n2"]
    {
        succeed(&cluster, &format!("{etcdctl} {line}"));
    }
    for line in [
        "QUORATE_CLIENT_CERTS=guest QUORATE_PASSWORD=secret ETCDCTL_PASSWORD=x get k --user root",
        "QUORATE_CACERT=x QUORATE_PASSWORD=x get k --certs guest --user root:secret",
        "get k --insecure-skip-tls-verify --cert root/client.crt --key root/client.key",
        "QUORATE_CACERT=x QUORATE_USER=root snapshot status f",
    ] {
        succeed(&cluster, line);
    }
    for (line, code, text) in [
        ("status", 1, "requires TLS"),
        ("get k --cacert root/ca.crt", 1, "--cert and --key"),
        ("get k --cert root/client.crt --key root/client.key", 1, "CA"),
        ("get k --certs guest", 1, "permission denied (PermissionDenied): there is no user"),
        ("get k --certs root --user root:not-secret", 1, "authentication failed"),
        ("get k --certs root --auth-jwt-token secret", 1, "invalid auth token"),
        ("get k --certs root --endpoints http://127.0.0.1:1", 1, "clear text"),
        ("get k --certs .", 1, "a client's folder"),
        ("serve --certs root", 1, "a member's folder"),
        ("--certs root dev", 1, "after 'dev'"),
        ("get k --user root", 2, "no terminal"),
        ("get k --password secret", 2, "without a user"),
        ("get k --cert root/client.crt", 2, "set both"),
    ] {
        fail(&cluster, line, code, text);
    }
    let help = succeed(&cluster, "QUORATE_USER=a:secret QUORATE_PASSWORD=secret options").stdout;
    assert!(help.contains("QUORATE_PASSWORD") && !help.contains("secret"), "{help}");
}

#[test]
#[ignore = "needs util-linux's script"]
fn the_live_display_prompts_for_a_password() {
    let cluster = start_with_root(1);
    let url = cluster.members[0].client_url();
    let certs = cluster.pki().folder("guest");
    let line = format!("status --watch --user root --endpoints {url} --certs {}", certs.display());
    let log_in = |keys, expected| {
        let mut screen = Screen::start(&[&line], 160, 30);
        screen.wait_for("the prompt", |text| text.contains("Password for --user root:"));
        screen.press(keys);
        screen.wait_for(expected, |text| text.contains(expected));
        screen
    };
    let mut screen = log_in("secret\n", "Healthy:");
    screen.press("q");
    assert!(screen.end().success());
    assert_eq!(log_in("wrong\n", "authentication failed").end().code(), Some(1));
}

#[test]
fn a_probe_needs_no_credentials_and_notices_a_lost_quorum() {
    let mut cluster = Cluster::new_tls(2);
    let port = ports::free();
    cluster.members[0].flags.push(format!("--listen-metrics-urls=http://127.0.0.1:{port}"));
    cluster.start_all();
    succeed(&cluster, "user add root --no-password --certs root");
    succeed(&cluster, "auth enable --certs root");
    let client = format!("QUORATE_LISTEN_CLIENT_URLS={} probe", cluster.members[0].client_url());
    fail(&cluster, &client, 1, "set QUORATE_LISTEN_METRICS_URLS");
    let probe = format!("QUORATE_USER=x ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:{port} {client}");
    succeed(&cluster, &probe);
    cluster.members[1].kill();
    fail(&cluster, &format!("{probe} --timeout 200ms"), 1, &port.to_string());
    succeed(&cluster, &format!("{probe} --live"));
}

#[test]
fn doctor_warns_of_the_expiring_certificate_of_a_client() {
    let cluster = start_with_root(1);
    let day = std::time::Duration::from_hours(24);
    cluster.pki().directory.renew(&["guest".into()], day, false).unwrap();
    let connect = || succeed(&cluster, "member list --certs guest");
    connect();

    let doctor = || run_command(&mut command(&cluster, "doctor --certs root")).stdout;
    let warning = r#"the certificate of the client "guest" expires at"#;

    // A member reuses its last report for a moment.
    let wait_until_warns = |expected: bool| {
        let is_reached = async || (doctor().contains(warning) == expected).then_some(());
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(quorate_harness::wait_for("a current report", is_reached));
    };
    wait_until_warns(true);

    cluster.pki().directory.renew(&["guest".into()], 90 * day, false).unwrap();
    connect();
    wait_until_warns(false);
}
