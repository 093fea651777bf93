//! A root password closes restored data, whichever users that has.

use quorate_harness::process::{Outcome, quorate, run_command};
use quorate_harness::{Cluster, Member};

fn call(member: &Member, line: &str) -> Outcome {
    let mut command = quorate(&["--command-timeout=30s", "--endpoints", &member.client_url()]);
    run_command(command.args(line.split(' ')))
}

#[track_caller]
fn succeeds(member: &Member, line: &str) -> String {
    let outcome = call(member, line);
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome.stdout
}

#[test]
fn a_root_password_enables_users_at_the_first_start_after_a_restore_and_never_again() {
    let directory = tempfile::tempdir().unwrap();
    let password_file = directory.path().join("password");
    std::fs::write(&password_file, "new").unwrap();
    let snapshot = directory.path().join("snapshot").display().to_string();

    let source = Cluster::start(1);
    let source = &source.members[0];
    succeeds(source, "put k secret");

    for (changes, password) in [
        (&["role add app"][..], "new"),
        (&["user add root:old"], "old"),
        (&["user grant-role root root", "auth enable", "auth disable --user root:old"], "old"),
    ] {
        for line in changes {
            succeeds(source, line);
        }
        succeeds(source, &format!("snapshot save --force {snapshot}"));

        let mut cluster = Cluster::new(3);
        for member in &mut cluster.members {
            let mut restore = quorate(&["snapshot", "restore", &snapshot]);
            assert_eq!(run_command(restore.args(member.identity())).code, Some(0));
            member.flags.push(format!("--root-password-file={}", password_file.display()));
        }
        cluster.start_all();

        for member in &cluster.members {
            assert!(call(member, "get k").stderr.contains("user name is empty"), "{changes:?}");
        }
        let member = &mut cluster.members[0];
        assert_eq!(succeeds(member, &format!("get k --user root:{password}")), "k\nsecret\n");

        succeeds(member, &format!("auth disable --user root:{password}"));
        member.kill();
        member.start();
        member.wait_until_ready();
        assert_eq!(succeeds(member, "get k"), "k\nsecret\n", "{changes:?}");
    }
}
