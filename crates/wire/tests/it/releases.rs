//! The saved frames of each release, which every later build must send and receive unchanged.
//!
//! To save a new release, run this test with `QUORATE_SAVE_RELEASE=1`.

use std::path::Path;
use std::{env, fs};

use quorate_replica::{PeerMessage, Release, Version};
use quorate_wire::{from_bytes, to_bytes};

use crate::messages::{KINDS, Random, route, sample, text};

const SAMPLES: usize = 4;

/// Returns the message of a line. It must not change when a kind is added.
fn message(line: usize) -> PeerMessage {
    sample(line / SAMPLES, &mut Random(line as u64 + 1), 20)
}

#[test]
fn the_frames_of_each_release_are_reproduced() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    let current = root.join(Version { release: Release::CURRENT, machine: 0 }.to_string());
    if !current.exists() {
        let text = "the current release is not saved; run this test with QUORATE_SAVE_RELEASE=1";
        assert!(env::var_os("QUORATE_SAVE_RELEASE").is_some(), "{text}");
        let hex = |line| to_bytes(&message(line)).into_iter().map(|byte| format!("{byte:02x}"));
        let lines = (0..KINDS * SAMPLES).flat_map(|line| hex(line).chain(["\n".to_owned()]));
        fs::create_dir_all(&root).unwrap();
        fs::write(current, lines.collect::<String>()).unwrap();
    }
    for file in fs::read_dir(root).unwrap() {
        for (line, hex) in fs::read_to_string(file.unwrap().path()).unwrap().lines().enumerate() {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            let saved = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
            let sent = message(line);
            assert_eq!(to_bytes(&sent), saved, "see 'Change a format' in CONTRIBUTING.md");
            assert_eq!(text(&from_bytes(route(&sent), &saved).unwrap()), text(&sent));
        }
    }
}
