//! The limits and units that several parts of the store share.

/// The maximum nesting depth of transactions. The protobuf decoder accepts 100 levels of messages,
/// and each nested transaction uses two levels. The reply is nested as deeply as the request. It
/// must stay decodable, because members cache it in encoded form.
pub const TXN_DEPTH_MAX: usize = 32;

/// The maximum number of steps of a transaction, apart from its costliest comparison and its
/// costliest read. That many steps take about 50 to 100 ms, or 300 ms for deleted keys or for
/// values in files.
pub const TXN_STEPS_MAX: u64 = 1 << 20;

/// The number of pairs by which the reads of a transaction may exceed the number of keys in the
/// store. Without this limit, a small request could repeat a large range until memory runs out.
/// It must be equal on all members.
pub(crate) const REPEATED_PAIRS_MAX: usize = 1 << 22;

/// The number of bytes that count as one step if a value is compared, sorted or copied.
pub(crate) const STEP_BYTES: usize = 256;

/// The largest revision or counter that a snapshot may contain. No real store reaches this value,
/// and even twice this value overflows no counter.
pub(crate) const NUMBER_MAX: i64 = 1 << 60;

/// The bytes charged for each returned pair in addition to its key and value.
pub(crate) const PAIR_BYTES: usize = 32;
