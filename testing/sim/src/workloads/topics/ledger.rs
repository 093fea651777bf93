//! Compares the appended messages with the delivered ones, without trusting the log or a model.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::v1::Message;
use quorate_state::{Operation, Response};

/// A command with its response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) invoked: u64,
    /// The time of the response, if one arrived.
    pub(crate) returned: Option<u64>,
    pub(crate) operation: &'a Operation,
    pub(crate) response: Option<&'a Response>,
}

/// Checks that no delivery precedes its append or occurs twice. The calls are in order of
/// invocation. An error describes the violation in one line.
pub(crate) fn check_ledger<'a>(
    calls: impl Iterator<Item = Call<'a>> + Clone,
) -> Result<(), String> {
    // The time of each message's first append, and the number of its appends.
    let mut appended: BTreeMap<&Bytes, (u64, usize)> = BTreeMap::new();
    for call in calls.clone() {
        let Operation::Append(append) = call.operation else { continue };
        for body in &append.messages {
            appended.entry(body).or_insert((call.invoked, 0)).1 += 1;
        }
    }

    let mut delivered: BTreeMap<(&Bytes, u32), usize> = BTreeMap::new();
    for call in calls {
        let Some(Response::Take(taken) | Response::TakeWait(taken)) = call.response else {
            continue;
        };

        for message in &taken.messages {
            let times = delivered.entry((&message.body, message.delivery_count)).or_default();
            *times += 1;

            let problem = match appended.get(&message.body) {
                None => "but never appended",
                Some((at, _)) if call.returned.is_some_and(|returned| returned < *at) => {
                    "before it was appended"
                }
                Some((_, appends)) if *appends < *times => "twice",
                Some(_) => continue,
            };
            return Err(format!("{} was taken {problem}", describe(message)));
        }
    }

    Ok(())
}

/// Describes a message by the operation that appended it.
fn describe(message: &Message) -> String {
    let number = |at: usize| {
        let bytes = message.body.get(at..at + 8).and_then(|bytes| bytes.first_chunk::<8>());
        bytes.map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes))
    };
    format!("message {} (of operation {}, position {})", message.id, number(0), number(8))
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{AppendRequest, TakeRequest, TakeResponse};

    use super::*;

    /// Checks an append of the message `a` at time 10, and takes of a body at a time.
    fn check(takes: &[(u64, &'static str, u32)]) -> Result<(), String> {
        let messages = vec!["a".into()];
        let append = Operation::Append(AppendRequest { topic: "t".into(), messages, delay_ms: 0 });
        let take = Operation::Take(TakeRequest::default());

        let response = |&(at, body, delivery_count): &(u64, &'static str, u32)| {
            let message = Message { body: body.into(), delivery_count, ..Message::default() };
            (at, Response::Take(TakeResponse { messages: vec![message] }))
        };
        let responses: Vec<_> = takes.iter().map(response).collect();

        let first = Call { invoked: 10, returned: None, operation: &append, response: None };
        let takes = responses.iter().map(|(at, response)| Call {
            invoked: *at,
            returned: Some(at + 1),
            operation: &take,
            response: Some(response),
        });
        check_ledger([first].into_iter().chain(takes))
    }

    #[test]
    fn redeliveries_are_accepted() {
        assert_eq!(check(&[(20, "a", 1), (30, "a", 2), (40, "a", 0)]), Ok(()));
    }

    #[test]
    fn repeated_invented_and_early_deliveries_are_detected() {
        for (takes, problem) in [
            (&[(20, "a", 0), (30, "a", 0)][..], "twice"),
            (&[(20, "a", 1), (30, "a", 1)], "twice"),
            (&[(20, "x", 0)], "never appended"),
            (&[(5, "a", 0)], "before it was appended"),
        ] {
            let error = check(takes).unwrap_err();
            assert!(error.ends_with(problem), "{error}");
        }
    }
}
