//! Message queues (topics), which quorate offers in addition to etcd's API.

mod deliveries;
mod job;
mod keeper;
mod messages;
mod options;
mod requests;
mod run;
mod settings;
mod slots;
mod take;
mod topics;
mod txn;
mod worker;

pub use job::{Job, JobError, PermanentFailure};
pub use options::{Batch, NackOptions, PeekOptions, PurgeOptions, RedriveOptions, TopicOptions};
pub use run::Tally;
pub use txn::{QueueTxn, QueueTxnResponse};
pub use worker::Worker;
