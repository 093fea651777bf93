//! Patterns for the groups of operations, with which a model names those that it does not handle.
//!
//! A model shares no logic with the server, so it does not use `Entry::subject`. With these
//! patterns, its matches are still complete, so the compiler finds each one for a new operation.

/// Matches the operations on leases.
macro_rules! on_leases {
    () => {
        Operation::LeaseGrant(_)
            | Operation::NewLease(_)
            | Operation::LeasedTxn(_)
            | Operation::LeaseRevoke(_)
            | Operation::Expire(_)
    };
}

/// Matches the operations on topics, including a transaction over keys and topics.
macro_rules! on_topics {
    () => {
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
    };
}

/// Matches the operations on keys.
macro_rules! on_keys {
    () => {
        Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Increment(_)
            | Operation::Compact(_)
    };
}

/// Matches the operations on users, and on the members' own records.
macro_rules! on_cluster {
    () => {
        Operation::Auth(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_)
            | Operation::TrimSessions(_)
            | Operation::PauseWrites(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
    };
}

pub(crate) use {on_cluster, on_keys, on_leases, on_topics};
