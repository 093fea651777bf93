//! Replays the seeds and the saved corpus of every fuzz target.

use std::process::Command;

fn replay(target: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-fuzz"));
    let output = command.args(["replay", target]).output().unwrap();
    assert!(
        output.status.success(),
        "{target} failed at '{}'; see testing/fuzz/README.md to reproduce it\n{}",
        String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default(),
        String::from_utf8_lossy(&output.stderr)
    );
}

macro_rules! targets {
    ($($target:ident),*) => {$(
        #[test]
        fn $target() {
            replay(stringify!($target));
        }
    )*};
}

targets!(backup, chain, checkpoint, config, etcd, log, peer, request, token, txn);
