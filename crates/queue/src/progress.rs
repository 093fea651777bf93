//! The part of a message that changes: its stage, its deliveries and its last failure.

use std::sync::Arc;

use quorate_proto::v1::{DeadReason, MessageState};

use crate::superseded::Superseded;

/// The `last_error` of a message whose delivery has expired.
pub const EXPIRED_TEXT: &str =
    "the delivery has expired, because its worker crashed, was blocked or lost its connection";

/// The `last_error` of a message whose only delivery was interrupted.
pub const INTERRUPTED_TEXT: &str =
    "its worker has interrupted the job, and the topic allows no second delivery";

/// The `last_error` of a message whose topic had no space for the real text.
pub const OMITTED_TEXT: &str = "the job has failed, but the full topic had no space for the reason";

/// The part of a message that changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) stage: Stage,
    /// Its rank among the waiting messages, which it keeps while in flight. It is 0 during a delay.
    pub(crate) position: u64,
    /// The number of its deliveries since its send or its redrive.
    pub(crate) delivery_count: u32,
    /// The number of its newest delivery, which may have expired. It is 0 after a return.
    pub(crate) delivery: u64,
    /// True if that delivery shares its process with other jobs.
    pub(crate) is_shared: bool,
    /// The traces of earlier attempts. Most messages never have any, and save that memory.
    pub(crate) attempts: Option<Arc<Attempts>>,
}

/// The stage in the life of a message. All times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The message begins to wait once the cluster's time reaches `due_ms`.
    Delayed {
        due_ms: u64,
    },
    Waiting,
    /// A consumer has the message, until the leader reports that the timer has expired.
    InFlight {
        timer: u64,
        ack_within_ms: u64,
        since_ms: u64,
    },
    Dead(DeadReason),
}

/// The traces of the earlier attempts to run a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempts {
    pub(crate) failure: Option<Failure>,
    /// The time of the last redrive, from which the age counts.
    pub(crate) redriven_ms: Option<u64>,
    pub(crate) superseded: Option<Superseded>,
}

/// The last failure of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Expired,
    /// The consumer has returned the message with this text.
    Reported(Arc<str>),
    /// The topic had no space for the consumer's text.
    Omitted,
    /// The consumer has interrupted the only delivery that the topic allows.
    Interrupted,
}

impl Progress {
    /// Returns the progress of a message that was never delivered.
    pub(crate) fn new(stage: Stage, position: u64) -> Self {
        Self { stage, position, delivery_count: 0, delivery: 0, is_shared: false, attempts: None }
    }

    pub(crate) fn attempts_mut(&mut self) -> &mut Attempts {
        Arc::make_mut(self.attempts.get_or_insert_default())
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.attempts.as_ref()?.failure.as_ref()
    }

    pub(crate) fn superseded(&self) -> Option<Superseded> {
        self.attempts.as_ref()?.superseded
    }

    /// Returns the text of the last failure, which may be empty.
    pub(crate) fn last_error(&self) -> &str {
        match self.failure() {
            None => "",
            Some(Failure::Expired) => EXPIRED_TEXT,
            Some(Failure::Omitted) => OMITTED_TEXT,
            Some(Failure::Interrupted) => INTERRUPTED_TEXT,
            Some(Failure::Reported(text)) => text,
        }
    }

    /// Returns the last failure's text if it needs memory of its own, and else an empty one.
    pub(crate) fn reported_error(&self) -> &str {
        if let Some(Failure::Reported(text)) = self.failure() { text } else { "" }
    }

    /// Returns the numbers that a snapshot stores, and that the state hash covers. They exclude the
    /// earlier attempts.
    pub(crate) fn to_numbers(&self) -> [u64; 8] {
        let [kind, first, second, third] = self.stage.to_numbers();
        let Self { position, delivery_count, delivery, is_shared, .. } = *self;
        [kind, first, second, third, position, delivery_count.into(), delivery, is_shared.into()]
    }

    /// Reverses [`Self::to_numbers`]. Returns `None` for numbers that it never returns.
    pub(crate) fn from_numbers(numbers: [u64; 8]) -> Option<Self> {
        let [stage @ .., position, delivery_count, delivery, is_shared] = numbers;
        Some(Self {
            stage: Stage::from_numbers(stage)?,
            position,
            delivery_count: delivery_count.try_into().ok()?,
            delivery,
            is_shared: is_shared.try_into().ok()?,
            attempts: None,
        })
    }
}

impl Stage {
    /// Returns the state that clients see.
    pub(crate) fn state(self) -> MessageState {
        match self {
            Self::Delayed { .. } => MessageState::Delayed,
            Self::Waiting => MessageState::Waiting,
            Self::InFlight { .. } => MessageState::Running,
            Self::Dead(_) => MessageState::Dead,
        }
    }

    fn to_numbers(self) -> [u64; 4] {
        match self {
            Self::Waiting => [0, 0, 0, 0],
            Self::Delayed { due_ms } => [1, due_ms, 0, 0],
            Self::InFlight { timer, ack_within_ms, since_ms } => {
                [2, timer, ack_within_ms, since_ms]
            }
            Self::Dead(reason) => [3, reason as u64, 0, 0],
        }
    }

    fn from_numbers(numbers: [u64; 4]) -> Option<Self> {
        match numbers {
            [0, 0, 0, 0] => Some(Self::Waiting),
            [1, due_ms, 0, 0] => Some(Self::Delayed { due_ms }),
            [2, timer, ack_within_ms, since_ms] => {
                Some(Self::InFlight { timer, ack_within_ms, since_ms })
            }
            [3, reason, 0, 0] if reason > 0 => {
                let reason = i32::try_from(reason).ok()?;
                DeadReason::try_from(reason).ok().map(Self::Dead)
            }
            _ => None,
        }
    }
}

impl Attempts {
    /// Returns the kind of the failure, the time of the redrive plus 1, and 1 if there are
    /// superseded deliveries. An absent part is 0.
    pub(crate) fn to_numbers(&self) -> [u64; 3] {
        let failure = match self.failure {
            None => 0,
            Some(Failure::Expired) => 1,
            Some(Failure::Omitted) => 2,
            Some(Failure::Reported(_)) => 3,
            Some(Failure::Interrupted) => 4,
        };
        [failure, self.redriven_ms.map_or(0, |ms| ms + 1), self.superseded.is_some().into()]
    }

    /// Reverses [`Self::to_numbers`], with the parts that are no numbers.
    pub(crate) fn from_numbers(
        [failure, redriven, _]: [u64; 3],
        superseded: Option<Superseded>,
        reported_error: &str,
    ) -> Option<Self> {
        let failure = match failure {
            0 => None,
            1 => Some(Failure::Expired),
            2 => Some(Failure::Omitted),
            3 => Some(Failure::Reported(reported_error.into())),
            4 => Some(Failure::Interrupted),
            _ => return None,
        };
        Some(Self { failure, redriven_ms: redriven.checked_sub(1), superseded })
    }
}
