//! The saved corpus, and forged inputs that must cause a specific error.
#![cfg(test)]

#[path = "../../src/allocator.rs"]
mod allocator;
mod corpus;
mod forged;
#[path = "../../src/repair.rs"]
#[expect(dead_code, reason = "only the log's files are forged")]
mod repair;

#[test]
fn the_allocator_refuses_a_large_reservation() {
    let mut buffer = Vec::<u8>::new();
    assert!(std::hint::black_box(&mut buffer).try_reserve(65 << 20).is_err());
    assert!(buffer.try_reserve(1 << 20).is_ok());
}
