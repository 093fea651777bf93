//! The rules that producers and workers can check with their replies alone. They would reveal a
//! mistake that the model shares with the product.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::v1::{AppendRequest, Message};
use quorate_state::{Operation, Response};

use crate::checkers::ensure;
use crate::operations::{on_cluster, on_keys, on_leases};

/// The facts in the replies so far. Each job has a body of its own, which identifies it here.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The highest id under each name, including that of a deleted topic.
    last_ids: BTreeMap<String, u64>,
    /// The id that the producer of each job has received.
    ids: BTreeMap<Bytes, u64>,
    /// The job of each delivery.
    deliveries: BTreeMap<u64, Bytes>,
    /// The jobs that were acknowledged, with or without a transaction.
    finished: BTreeSet<Bytes>,
}

impl Ledger {
    /// Checks the next response in log order.
    pub(super) fn record(&mut self, operation: &Operation, response: &Response) {
        match (operation, response) {
            (Operation::Append(request), Response::Append(sent)) => {
                self.on_sent(request, sent.first_id)
            }
            (_, Response::Take(taken)) => taken.messages.iter().for_each(|job| self.on_taken(job)),
            (Operation::Ack(request), Response::Ack(acked)) => {
                self.on_finished(&request.deliveries, &acked.unknown)
            }
            (Operation::AckAndTake(both), Response::AckAndTake(done)) => {
                self.on_finished(&both.deliveries, &done.unknown);
                done.messages.iter().for_each(|job| self.on_taken(job));
            }
            (Operation::Transact(request), Response::Transact(done))
                if done.txn.as_ref().is_some_and(|txn| txn.succeeded) =>
            {
                request.acks.iter().for_each(|ack| self.on_finished(&ack.deliveries, &[]));
                for (append, sent) in request.appends.iter().zip(&done.appends) {
                    self.on_sent(append, sent.first_id);
                }
            }
            (
                Operation::CreateTopic(_)
                | Operation::UpdateTopic(_)
                | Operation::DeleteTopic(_)
                | Operation::Append(_)
                | Operation::Take(_)
                | Operation::TakeWait(_)
                | Operation::Ack(_)
                | Operation::AckAndTake(_)
                | Operation::Extend(_)
                | Operation::Nack(_)
                | Operation::Redrive(_)
                | Operation::Purge(_)
                | Operation::Transact(_)
                | Operation::Redeliver(_)
                | Operation::Tick(_)
                | on_keys!()
                | on_leases!()
                | on_cluster!(),
                _,
            ) => {}
        }
    }

    fn on_sent(&mut self, AppendRequest { topic, messages, .. }: &AppendRequest, first_id: u64) {
        let last_id = self.last_ids.entry(topic.clone()).or_default();
        ensure!(*last_id < first_id, Workload, "{topic} has reused the id {first_id}");

        for (id, body) in (first_id..).zip(messages) {
            self.ids.insert(body.clone(), id);
            *last_id = id;
        }
    }

    fn on_taken(&mut self, Message { id, body, delivery, .. }: &Message) {
        let has_same_id = self.ids.get(body).is_none_or(|first| first == id);
        ensure!(has_same_id, Workload, "the job {body:?} has changed its id to {id}");
        ensure!(!self.finished.contains(body), Workload, "the finished job {body:?} runs again");

        let is_new = self.deliveries.insert(*delivery, body.clone()).is_none();
        ensure!(is_new || *delivery == 0, Workload, "two deliveries have the number {delivery}");
    }

    fn on_finished(&mut self, deliveries: &[u64], unknown: &[u64]) {
        let accepted = deliveries.iter().filter(|delivery| !unknown.contains(delivery));
        let jobs: BTreeSet<_> =
            accepted.filter_map(|delivery| self.deliveries.get(delivery)).collect();

        for body in jobs {
            let is_first = self.finished.insert(body.clone());
            ensure!(is_first, Workload, "the job {body:?} was finished twice");
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::TxnResponse;
    use quorate_proto::v1::{
        AckRequest, AppendResponse, TakeRequest, TakeResponse, TransactRequest, TransactResponse,
    };

    use super::*;
    use crate::checkers::collect;

    fn send(first_id: u64) -> (Operation, Response) {
        let request = AppendRequest { messages: vec!["m".into()], ..AppendRequest::default() };
        (Operation::Append(request), Response::Append(AppendResponse { first_id }))
    }

    fn take(id: u64, delivery: u64) -> (Operation, Response) {
        let messages = vec![Message { id, body: "m".into(), delivery, ..Message::default() }];
        (Operation::Take(TakeRequest::default()), Response::Take(TakeResponse { messages }))
    }

    fn transact(delivery: u64) -> (Operation, Response) {
        let acks = vec![AckRequest { deliveries: vec![delivery], ..AckRequest::default() }];
        let request = TransactRequest { acks, ..TransactRequest::default() };

        let txn = Some(TxnResponse { succeeded: true, ..TxnResponse::default() });
        let response = TransactResponse { txn, appends: Vec::new() };
        (Operation::Transact(request), Response::Transact(response))
    }

    #[test]
    fn each_broken_rule_is_refused() {
        for (calls, problem) in [
            ([send(2), send(2)], "reused the id 2"),
            ([take(1, 2), take(7, 3)], "changed its id"),
            ([take(1, 2), take(1, 2)], "two deliveries"),
            ([transact(1), take(1, 2)], "runs again"),
            ([transact(1), transact(1)], "finished twice"),
        ] {
            let mut ledger = Ledger::default();
            let violations = collect(|| {
                for (operation, response) in [send(1), take(1, 1)].iter().chain(&calls) {
                    ledger.record(operation, response);
                }
            });
            assert!(violations[0].message.contains(problem), "{}", violations[0].message);
        }
    }
}
