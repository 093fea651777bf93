//! The increment of a counter (`docs/using/keys.md#counters`).

use quorate_proto::entry::Increment;
use quorate_proto::v1::{IncrementRequest, IncrementResponse};
use quorate_replica::sessions::RequestHeader;
use quorate_store::check;

use super::leases;
use crate::common::Error;
use crate::member::Call;

/// Adds a number to a key, and returns the sum.
pub(crate) async fn increment(
    call: &Call,
    session: Option<RequestHeader>,
    request: IncrementRequest,
) -> Result<IncrementResponse, Error> {
    check::increment(&request)?;
    if request.ttl < 0 {
        let problem = "quorate: the TTL is negative; use a number of seconds, or 0 for no expiry";
        return Err(Error::Invalid(problem.into()));
    }

    let mut response = if request.ttl == 0 {
        call.propose(session, Increment { request, random: 0 }).await?
    } else {
        let exact_ttl = request.ttl;
        let request =
            IncrementRequest { ttl: leases::raised_ttl(&call.member, exact_ttl), ..request };
        let increment = Increment { request, random: leases::random(call.owner()) };

        // The box keeps the future of a plain increment small.
        Box::pin(call.propose_with_deadline(session, increment, exact_ttl)).await?
    };

    call.member.complete(&mut response.header);
    Ok(response)
}
