//! Certificate chains. The parts are a host, and the unsigned bodies of a root, a leaf and its
//! intermediate CAs. One key signs all of them, so that a changed body reaches the path's rules.

use std::slice;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use quorate_tls::{Certificate, Remote};

use super::{join, split};

const SEQUENCE: u8 = 0x30;
const ED25519: &[u8] = &[SEQUENCE, 5, 6, 3, 43, 101, 112];

/// The key of all CAs, and the key of an attacker.
static KEYS: LazyLock<[Ed25519KeyPair; 2]> = LazyLock::new(|| {
    [0, 0xa7].map(|seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("any seed works"))
});

pub(super) fn run(input: &[u8]) -> bool {
    let [key, attacker] = &*KEYS;
    let [host, root, leaf, links @ ..] = &split(input)[..] else { return false };
    let (Some(root), Some(chain)) =
        (sign(root, key), sign_all([leaf].into_iter().chain(links), key))
    else {
        return false;
    };
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    let remote = if host.is_empty() { Remote::Client } else { Remote::Server };
    let accepts = |chain: &[Arc<Certificate>], time| {
        remote.verify(chain, slice::from_ref(&root), time).is_ok()
    };
    assert_ne!(chain[0].common_name(), Some(""), "an empty name is no user");
    if chain[0].is_valid_for(&String::from_utf8_lossy(host)) {
        assert!(!chain[0].hosts().is_empty(), "only an alternative name matches a host");
    }
    if !accepts(&chain, now) {
        return false;
    }
    assert!(remote.verify(&chain, &[], now).is_err(), "a chain needs a root");
    for end in [chain[0].not_after(), root.not_after()] {
        assert!(!accepts(&chain, end + Duration::from_secs(1)), "a chain expires with both ends");
    }
    let forged = sign_all([leaf].into_iter().chain(links), attacker).expect("the bodies are valid");
    assert!(!accepts(&[&forged[..1], &chain[1..]].concat(), now), "a forged leaf is refused");
    if accepts(&[&chain[..1], &forged[1..]].concat(), now) {
        assert!(accepts(&chain[..1], now), "a forged intermediate CA is of no use");
    }
    true
}

fn sign_all<'a>(
    bodies: impl Iterator<Item = &'a &'a [u8]>,
    key: &Ed25519KeyPair,
) -> Option<Vec<Arc<Certificate>>> {
    bodies.map(|body| sign(body, key).map(Arc::new)).collect()
}

fn sign(body: &[u8], key: &Ed25519KeyPair) -> Option<Certificate> {
    let body = element(SEQUENCE, &[body]);
    let signature = element(3, &[&[0], key.sign(&body).as_ref()]);
    Certificate::parse(&element(SEQUENCE, &[&body, ED25519, &signature])).ok()
}

fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let header = match u16::try_from(contents.len()).unwrap_or(u16::MAX).to_be_bytes() {
        [0, low @ 0..=0x7f] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [header, contents].concat()
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let sequence = |parts: &[&[u8]]| element(SEQUENCE, parts);
    let name = |text: &[u8]| {
        sequence(&[&element(0x31, &[&sequence(&[&[6, 3, 85, 4, 3], &element(12, &[text])])])])
    };
    let version_1 = |issuer: &[u8], subject: &[u8]| {
        let dates = sequence(&[b"\x17\x0d200101000000Z\x17\x0d400101000000Z"]);
        let key = sequence(&[ED25519, &element(3, &[&[0], KEYS[0].public_key().as_ref()])]);
        [&[2, 1, 1][..], ED25519, &name(issuer), &dates, &name(subject), &key].concat()
    };
    let version_3 = |issuer: &[u8], subject: &[u8], id: u8, value: &[u8]| {
        let extension = sequence(&[&[6, 3, 85, 29, id], &element(4, &[&sequence(&[value])])]);
        let extensions = element(0xa3, &[&sequence(&[&extension])]);
        [vec![0xa0, 3, 2, 1, 2], version_1(issuer, subject), extensions].concat()
    };
    let root = version_1(b"root", b"root");
    let middle = version_3(b"root", b"ca", 19, &[1, 1, 255]);
    let server = version_3(b"ca", b"n1", 17, b"\x82\x06etcd.0\x87\x04\x7f\0\0\x01");
    vec![
        join([Vec::new(), root.clone(), version_1(b"root", b"user")]),
        join([b"etcd.0".to_vec(), root, server, middle]),
    ]
}
