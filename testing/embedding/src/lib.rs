//! Programs that embed `quorate-node`: the root's folder `examples`, and the guide's code.
//!
//! They have their own package, because they need SQLite and the simulator.

/// The programs of the guide, compiled and run with the tests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/using/embedding.md")]
struct Guide;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/using/embedding-production.md")]
struct ProductionGuide;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/using/rust.md")]
struct ClientGuide;
