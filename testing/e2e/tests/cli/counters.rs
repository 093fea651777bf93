//! `quorate increment`, and the flags of `put` that concern the expiry.

use quorate_harness::wait_for;
use serde_json::json;

use crate::shell::Shell;

#[test]
fn an_increment_prints_the_sum_or_the_cause_of_its_failure() {
    let shell = Shell::start();
    assert_eq!(shell.succeeds("increment n"), "1\n");
    assert_eq!(shell.succeeds("increment n -5"), "-4\n");

    // Unlike etcdctl's fields, the sum is also present if it is zero.
    let zero = shell.json("increment n 4");
    assert_eq!([&zero["value"], &zero["lease"]], [&json!(0), &json!(null)]);

    shell.succeeds("put name Ada");
    shell.succeeds("increment min -9223372036854775808");
    shell.fails("increment name", 1, "not a decimal 64-bit integer, so nothing was added");
    shell.fails("increment min -1", 1, "does not fit into a signed 64-bit integer");
    shell.fails("increment n 1.5", 2, "use a signed 64-bit integer");
}

#[test]
fn keep_ttl_keeps_the_lease_and_needs_the_key() {
    let shell = Shell::start();
    let lease = shell.json("increment n --ttl 1h")["lease"].take();
    assert!(lease.is_i64(), "{lease}");

    for line in
        ["put n 7 --keep-ttl", "put n 8 --ignore-lease", r#"put --pairs {"n":9} --keep-ttl"#]
    {
        shell.succeeds(line);
        assert_eq!(shell.json("get n")["kvs"][0]["lease"], lease, "{line}");
    }

    for line in ["put missing 1 --keep-ttl", r#"put --pairs {"n":1,"missing":1} --keep-ttl"#] {
        shell.fails(line, 1, "nothing was stored, because --keep-ttl only updates existing keys");
    }
    assert_eq!(shell.succeeds("get n --print-value-only"), "9\n");
}

#[tokio::test]
async fn a_restart_does_not_extend_the_ttl_of_a_put() {
    let mut shell = Shell::start();
    shell.succeeds("put code 7 --ttl 1h");
    let put_at = std::time::Instant::now();
    let lease = shell.json("get code")["kvs"][0]["lease"].as_i64().unwrap();

    let line = format!("lease ttl {lease:x}");
    let remaining = |shell: &Shell| shell.json(&line)["ttl"].as_i64().unwrap();
    wait_for("the lease has aged", async || (remaining(&shell) <= 3597).then_some(())).await;

    let member = &mut shell.cluster.members[0];
    member.kill();
    member.start();
    member.wait_until_ready();

    // A new leader reports the whole TTL until it has compared the clocks. After an extension, this
    // sum would stay higher for ever.
    let is_on_time = || {
        let elapsed = i64::try_from(put_at.elapsed().as_secs()).unwrap();
        (1..=3600 - elapsed).contains(&remaining(&shell))
    };
    wait_for("the lease has its deadline again", async || is_on_time().then_some(())).await;
}
