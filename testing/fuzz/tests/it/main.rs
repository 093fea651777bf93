//! The saved corpus, and forged inputs that must cause a specific error.
#![cfg(test)]

#[path = "../../src/allocator.rs"]
mod allocator;
mod backups;
mod corpus;
mod forged;
#[path = "../../src/repair.rs"]
#[expect(dead_code, reason = "no file of etcd is forged")]
mod repair;

#[test]
fn the_allocator_refuses_a_large_reservation() {
    let mut buffer = Vec::<u8>::new();
    let (result, peak_bytes) =
        allocator::measure(|| std::hint::black_box(&mut buffer).try_reserve(65 << 20));
    assert!(result.is_err());
    assert!(64 << 20 < peak_bytes, "the measurement includes the refused request");
    assert!(buffer.try_reserve(1 << 20).is_ok());
}
