//! Checks the copies of the code that is generated from `peer.proto`.

use std::fs;
use std::path::Path;

#[test]
fn the_copies_of_the_peer_protocol_are_current() {
    for name in ["wire", "node"] {
        let generated = Path::new(env!("OUT_DIR")).join(name).join("quorate.peer.v2.rs");
        let copy = Path::new("..").join(name).join("generated/peer.rs");
        let is_current = fs::read(&generated).unwrap() == fs::read(&copy).unwrap();
        assert!(is_current, "run 'cp {} crates/{name}/generated/peer.rs'", generated.display());
    }
}
