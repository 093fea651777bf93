//! The memory that responses need, by their content.

use prost::Message;
use quorate_http::delivery::with_flight;

/// The memory of a pair in a response, without its key and value.
pub(crate) const PAIR_BYTES: usize = 160;

/// The memory of an element in any other list, without its bytes.
const ELEMENT_BYTES: usize = 96;

/// Returns the charge for a response with a list of pairs. A short list is prepaid.
pub(crate) fn bytes_of_pairs(pairs: usize) -> usize {
    with_flight(pairs.saturating_mul(PAIR_BYTES))
}

/// Returns the charge for a response whose elements are copies, and are encoded at once.
pub(crate) fn bytes_of_copies(response: &impl Message, elements: usize) -> usize {
    with_flight(2 * response.encoded_len() + elements * ELEMENT_BYTES)
}
