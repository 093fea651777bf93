//! Checks that the log order of operations agrees with real time.
//!
//! A command is ordered at its log index. A query is ordered just after the last entry that its
//! member had applied. If one operation returned before another began, it must not be ordered
//! later. Together with the [`reference`](super::reference) check, this proves linearizability.

use crate::checkers::ensure;
use crate::workload::{Operation, Request, Workload};

/// Returns an operation's position in the order. Commands have even positions and queries odd ones.
fn position<W: Workload>(operation: &Operation<W>) -> Option<u64> {
    let index = operation.index?;
    Some(match operation.request {
        Request::Command(_) => index * 2,
        Request::Query(_) | Request::LocalQuery(_) => index * 2 + 1,
    })
}

/// Checks all operations whose position is known.
pub(crate) fn check<W: Workload>(history: &[Operation<W>]) {
    let mut order: Vec<(u64, usize)> = history
        .iter()
        .enumerate()
        .filter_map(|(number, operation)| Some((position(operation)?, number)))
        .collect();
    order.sort_unstable();

    // The most recently invoked operation among those ordered before the current group.
    let mut latest: Option<usize> = None;
    for group in order.chunk_by(|(one, _), (other, _)| one == other) {
        for (_, number) in group {
            let Some(latest) = latest else { break };
            let here = &history[*number];
            let before = &history[latest];
            ensure!(
                here.returned().is_none_or(|returned| before.invoked <= returned),
                Linearizability,
                "operation {latest}, {:?}, began after operation {number}, {:?}, had returned, but \
                 is ordered before it: at indexes {:?} and {:?}",
                before.request,
                here.request,
                before.index,
                here.index
            );
        }

        for (_, number) in group {
            let is_later = |before: usize| history[before].invoked < history[*number].invoked;
            // A local query may be stale, so it may be ordered before operations that had already
            // returned.
            let is_linearizable = !matches!(history[*number].request, Request::LocalQuery(_));
            if is_linearizable && latest.is_none_or(is_later) {
                latest = Some(*number);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::checkers::Violation;
    use crate::workload::{Outcome, Response};
    use crate::workloads::server::{Command, Query, ServerWorkload};

    type MakeQuery = fn(Query) -> Request<Command, Query>;

    /// Returns an outcome. The content of the response is irrelevant here.
    fn returned(at: u64) -> Outcome<ServerWorkload> {
        Outcome::Returned { at, response: Response::Reply(Err(quorate_state::Error::NoSpace)) }
    }

    /// Returns a query that was answered from the state at `index`.
    fn read(make_query: MakeQuery, invoked: u64, at: u64, index: u64) -> Operation<ServerWorkload> {
        let request = make_query(Query::Status);
        Operation { client: 0, invoked, request, outcome: returned(at), index: Some(index) }
    }

    /// Returns a command that was applied at `index`.
    fn write(invoked: u64, at: Option<u64>, index: u64) -> Operation<ServerWorkload> {
        let request =
            Request::Command(quorate_state::Entry::new(quorate_auth::Command::Enable).into());
        let outcome = at.map_or(Outcome::Unknown { reply: None }, returned);
        Operation { client: 0, invoked, request, outcome, index: Some(index) }
    }

    fn is_good(history: &[Operation<ServerWorkload>]) -> bool {
        let result = catch_unwind(|| check(history));
        match result {
            Ok(()) => true,
            Err(payload) => {
                let violation = payload.downcast_ref::<Violation>().expect("a checker saw it");
                assert!(
                    violation.message.contains("is ordered before it"),
                    "{}",
                    violation.message
                );
                false
            }
        }
    }

    #[test]
    fn commands_are_done_in_the_order_in_which_clients_see_them() {
        assert!(is_good(&[write(1, Some(5), 1), write(6, Some(9), 2)]));
        assert!(is_good(&[write(1, Some(6), 2), write(6, Some(9), 1)]), "they overlap");
        assert!(!is_good(&[write(1, Some(5), 2), write(6, Some(9), 1)]));
        assert!(!is_good(&[write(1, Some(5), 2), write(6, None, 1)]), "the outcome is unknown");
        assert!(is_good(&[write(1, None, 2), write(6, Some(9), 1)]), "it may have been late");
    }

    #[test]
    fn a_query_must_not_be_stale() {
        let query: MakeQuery = Request::Query;
        assert!(is_good(&[write(1, Some(5), 1), read(query, 6, 9, 1)]));
        assert!(!is_good(&[write(1, Some(5), 1), read(query, 6, 9, 0)]));
        assert!(is_good(&[write(1, Some(7), 1), read(query, 6, 9, 0)]), "they overlap");
        assert!(!is_good(&[read(query, 1, 5, 3), read(query, 6, 9, 2)]));
        assert!(is_good(&[read(query, 1, 5, 3), read(query, 6, 9, 3)]));
    }

    #[test]
    fn a_local_query_may_be_stale() {
        let local: MakeQuery = Request::LocalQuery;
        assert!(is_good(&[write(1, Some(5), 1), read(local, 6, 9, 0)]));
        assert!(is_good(&[read(Request::Query, 1, 5, 3), read(local, 6, 9, 2)]));
        assert!(!is_good(&[read(local, 1, 5, 3), read(Request::Query, 6, 9, 2)]));
    }

    #[test]
    fn distant_operations_are_compared_too() {
        let far = [write(50, None, 1), write(1, None, 2), write(2, None, 3), write(3, Some(9), 4)];
        assert!(!is_good(&far));
    }
}
