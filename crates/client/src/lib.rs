//! A client for etcd's v3 API and for quorate's counters and message queues. It also works with
//! other servers that implement etcd's API.
//!
//! A [`Client`] has several [`Endpoint`]s, connects to them on demand, and keeps using the one that
//! works. Each request has one deadline that covers connecting, waiting and retrying.
//!
//! ```no_run
//! use quorate_client::{Client, Options, PutOptions, RangeOptions};
//!
//! # async fn example() -> Result<(), quorate_client::Error> {
//! let members = ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"];
//! let client = Client::connect(members, Options::new())?;
//! client.put("colour", "blue", PutOptions::new()).await?;
//! let answer = client.get("colour", RangeOptions::new()).await?;
//! assert_eq!(answer.kvs[0].value, "blue");
//! # Ok(())
//! # }
//! ```
//!
//! # Retries
//!
//! - If a member is unavailable or slow, a read is retried at the next endpoint, until the
//!   deadline.
//! - If the client cannot connect, a write is sent to the next endpoint.
//! - A silent endpoint gets at most half of the time that is left, unless it is the last one.
//! - If the response to a write is lost, the write is retried like a read. Sessions make this safe:
//!   the client assigns a sequence number to each write. The server applies the write once, and
//!   answers every retry with the saved response. The client checks once per connection whether the
//!   member supports sessions.
//! - Without sessions, a write is never sent twice. This is the case if the server is etcd, or if
//!   sessions are disabled with [`Options::sessions`].
//! - If the result of a write remains unknown, the client returns [`Error::OutcomeUnknown`]. The
//!   write may still be applied later, so repeat it only if it is idempotent or conditional.
//!
//! [`Error::kind`] identifies the cause of a rejection, such as a compacted revision.
//!
//! # Coordination
//!
//! [`Client::watch`] reports changes, and [`Client::keep_alive`] renews a lease. [`Lock`] and
//! [`Election`] are built on both. All of them fail over to other endpoints in background tasks.
//!
//! # Queues
//!
//! A producer sends messages to a topic, and a [`Worker`] runs a handler for each of them.
//!
//! ```no_run
//! use quorate_client::{Client, TopicOptions, Worker};
//!
//! # async fn example(client: Client) -> Result<(), quorate_client::Error> {
//! client.create_topic("jobs", TopicOptions::new().max_deliveries(5)).await?;
//! client.append("jobs", ["build main", "build docs"]).await?;
//!
//! let worker = Worker::new(&client, "jobs").concurrency(4);
//! worker
//!     .run(|job| async move {
//!         println!("{}", str::from_utf8(job.body())?);
//!         Ok(())
//!     })
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`Job::transact`] changes keys and acknowledges the job in one step, so that the changes are
//! applied exactly once. [`Client::take_with_ack`] serves a worker with its own loop. Only
//! [`Client::pop`] returns a message that needs no acknowledgement.
//!
//! # TLS and users
//!
//! ```no_run
//! use quorate_client::{Client, Options, Tls, TlsConfig};
//!
//! # fn example(password: String) -> Result<(), Box<dyn std::error::Error>> {
//! let tls = Tls::load(TlsConfig::mutual("ca.crt", "client.crt", "client.key"))?;
//! let client = Client::connect(["n1:2379"], Options::new().tls(tls).user("app", password))?;
//! # Ok(())
//! # }
//! ```
//!
//! The client reloads changed certificate files and replaces an expired token by itself. It does
//! not retry an error for which [`Error::is_access_denied`] is true.

#![warn(unnameable_types)]

mod channel;
mod client;
mod cluster;
mod coordination;
mod counter;
mod denial;
mod endpoint;
mod error;
mod inspect;
#[doc(hidden)]
pub mod internal;
mod kv;
mod lease;
mod login;
pub mod message;
mod options;
mod pool;
mod queue;
mod records;
mod request;
mod retry;
mod session;
mod snapshot;
mod transaction;
mod users;

pub use bytes::Bytes;
pub use client::Client;
pub use cluster::{LeaderMoved, MemberAddOptions, MoveLeaderOptions};
pub use coordination::{
    Changes, Election, KeepAlive, Leadership, Lock, LockGuard, Observer, Watch, WatchOptions,
};
pub use endpoint::{Endpoint, EndpointError};
pub use error::{Attempt, Error, Loss};
pub use lease::LeaseOptions;
pub use options::{Choice, Options};
pub use queue::{
    Batch, Job, JobError, NackOptions, PeekOptions, PermanentFailure, PurgeOptions, QueueTxn,
    QueueTxnResponse, RedriveOptions, Tally, TopicOptions, Worker,
};
pub use quorate_proto::ErrorKind;
pub use quorate_proto::authpb::permission::Type as PermissionType;
pub use quorate_tls::{Error as TlsError, Tls, TlsConfig, Version as TlsVersion};
pub use request::txn::{Condition, Operand, Operation, Relation, Txn};
pub use request::{
    CompactOptions, DeleteOptions, IncrementOptions, MemberListOptions, PutOptions, RangeOptions,
    SortBy, SortOrder, prefix_end,
};
pub use snapshot::{SnapshotFormat, SnapshotStream};
pub use tonic::Code;
pub use users::Keys;

/// A take keeps its message until the acknowledgement, so a call that expects its removal must not
/// compile.
///
/// ```compile_fail,E0599
/// async fn receive(client: quorate_client::Client) {
///     client.take("jobs", 1).await;
/// }
/// ```
#[cfg(doctest)]
struct NoPlainTake;
