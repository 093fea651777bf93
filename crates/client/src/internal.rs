//! The types that only quorate's command line needs. Like all hidden items, they can change in any
//! release.

pub use quorate_proto::v1::{
    Claim, Load, Lock as LockStatus, LocksResponse, PrefixUsage, QuotaUsage, SlowWatcher,
    TimesResponse, TopResponse, TopicUsage, UsageResponse,
};

pub use crate::records::TxnFailure;
