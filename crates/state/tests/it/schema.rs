//! The saved schema of each release: the messages in logs, backups and the peer protocol.
//!
//! Entries contain the requests of clients. If such a request gains a field, any client can put it
//! into the log, where it stops the members of the previous release.
//!
//! To save a new release, run this test with `QUORATE_SAVE_RELEASE=1`.

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs};

use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};
use quorate_replica::{Release, Version};

/// Adds one line for each field and enum value that `message` can contain.
fn describe(message: &MessageDescriptor, lines: &mut BTreeSet<String>) {
    if !lines.insert(message.full_name().to_owned()) {
        return;
    }
    for field in message.fields() {
        let name = message.full_name();
        let number = field.number();
        let kind = field.kind();
        let oneof = field.containing_oneof().map(|it| format!(" in {}", it.name()));
        let cardinality = field.cardinality();
        let oneof = oneof.unwrap_or_default();
        lines.insert(format!("{name} {number}: {cardinality:?} {kind:?}{oneof}"));
        if let Kind::Message(inner) = &kind {
            describe(inner, lines);
        } else if let Kind::Enum(inner) = &kind {
            lines.extend(inner.values().map(|it| format!("{} {}", it.full_name(), it.number())));
        }
    }
}

#[test]
fn the_schema_changes_only_with_the_release() {
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap();
    let mut lines = BTreeSet::new();
    for message in pool.all_messages() {
        if ["entry", "backup", "quorate.peer.v2"].contains(&message.package_name()) {
            describe(&message, &mut lines);
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    let current = root.join(Version { release: Release::CURRENT, machine: 0 }.to_string());
    if !current.exists() {
        let text = "the current release is not saved; run this test with QUORATE_SAVE_RELEASE=1";
        assert!(env::var_os("QUORATE_SAVE_RELEASE").is_some(), "{text}");
        fs::create_dir_all(&root).unwrap();
        fs::write(&current, String::from_iter(lines.iter().flat_map(|it| [it, "\n"]))).unwrap();
    }
    for file in fs::read_dir(root).unwrap().map(|file| file.unwrap().path()) {
        let saved = fs::read_to_string(&file).unwrap().lines().map(str::to_owned).collect();
        let mut changed = Vec::from_iter(lines.symmetric_difference(&saved));
        // A later release may add parts.
        changed.retain(|line| file == current || saved.contains(*line));
        assert!(changed.is_empty(), "{changed:#?}; see 'Change a format' in CONTRIBUTING.md");
    }
}
