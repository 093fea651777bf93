//! A state machine that lists its commands, and the check that the lists of two histories never
//! mix.
//!
//! Each command and each backup has a unique number. The check does not use the ids of the
//! histories, because those are under test.

use std::collections::BTreeMap;
use std::io::{self, Read};

use quorate_replica::{Command, RawStateMachine, ReplyMode, WriteSnapshot};

use crate::checkers::ensure;
use crate::schedule::mix;

/// The number of the backup, if any, followed by the numbers of the applied commands.
#[derive(Debug, Default)]
pub(super) struct Ledger(pub(super) Vec<u32>);

impl RawStateMachine for Ledger {
    type Reply = ();

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<()>) {
        for command in commands {
            self.0.push(u32::from_le_bytes(command.body[..].try_into().expect("it is a number")));
            replies.extend((command.reply_mode == ReplyMode::Reply).then_some(()));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let bytes: Vec<u8> = self.0.iter().flat_map(|number| number.to_le_bytes()).collect();
        Box::new(move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        self.0 = bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.0.iter().fold(1, |digest, number| mix(digest ^ u64::from(*number)))
    }
}

/// The predecessor of each number in the first ledger that contained it.
#[derive(Debug, Default)]
pub(super) struct Ledgers(BTreeMap<u32, Option<u32>>);

impl Ledgers {
    /// Checks a host's ledger, and extends `known`, the longest ledger that its directory has had.
    pub(super) fn check(&mut self, host: usize, known: &mut Vec<u32>, Ledger(ledger): &Ledger) {
        let member = host + 1;
        ensure!(
            ledger.starts_with(known) || known.starts_with(ledger),
            History,
            "another history overwrote member {member}: it had {known:?}, and now has {ledger:?}"
        );

        for &number in ledger.iter().skip(known.len()) {
            let previous = known.last().copied();
            let first = *self.0.entry(number).or_insert(previous);
            ensure!(
                first == previous,
                History,
                "command {number} crossed into another history: it follows {first:?}, but \
                 {previous:?} at member {member}"
            );
            known.push(number);
        }
    }
}
