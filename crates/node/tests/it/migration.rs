//! The conversion of a state on disk, and the test that finds the wrong ways to do it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_node::testing::Cluster;
use quorate_node::{OnDisk, OnDiskStateMachine, Record, WriteSnapshot};
use serde::{Deserialize, Serialize};

use crate::failure_of;

/// A balance, which version 1 converts from euros to cents.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Balance {
    amount: u64,
    is_in_cents: bool,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit { euros: u64 },
    ConvertToCents,
}

/// The content of a database, which outlives its member.
#[derive(Default)]
struct Content {
    balance: Balance,
    records: BTreeMap<u64, Vec<u8>>,
}

/// A mistake of the new program.
#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    /// A deposit adds cents before the conversion.
    NewEffect,
    /// Each start converts the balance, unless it is in cents.
    ConvertsAtStart,
    /// Each start multiplies a converted balance again.
    ConvertsAgainAtStart,
    /// The reply to a conversion depends on the member.
    LocalReply,
}

struct Account<const VERSION: u32> {
    id: u64,
    content: Arc<Mutex<Content>>,
    mistake: Option<Mistake>,
}

impl Balance {
    const fn convert(&mut self) {
        if !self.is_in_cents {
            self.amount *= 100;
            self.is_in_cents = true;
        }
    }
}

impl<const VERSION: u32> OnDiskStateMachine for Account<VERSION> {
    type Command = Command;
    /// The reply omits the balance, so that only a comparison of the states can find a wrong
    /// balance.
    type Reply = Option<u64>;
    type Transaction = Balance;
    type Error = io::Error;
    const VERSION: u32 = VERSION;

    fn begin(&mut self) -> io::Result<Balance> {
        Ok(self.content.lock().balance)
    }

    fn apply(&mut self, balance: &mut Balance, command: Command) -> io::Result<Option<u64>> {
        match command {
            Command::Deposit { euros } => {
                let is_in_cents = balance.is_in_cents || self.mistake == Some(Mistake::NewEffect);
                balance.amount += if is_in_cents { 100 * euros } else { euros };
                Ok(None)
            }
            Command::ConvertToCents => {
                balance.convert();
                Ok((self.mistake == Some(Mistake::LocalReply)).then_some(self.id))
            }
        }
    }

    fn commit(&mut self, balance: Balance, record: Record<'_>) -> io::Result<()> {
        let mut content = self.content.lock();
        content.balance = balance;
        content.records.insert(record.key, record.value.to_vec());
        content.records.retain(|key, _| record.first_needed <= *key);
        Ok(())
    }

    fn records(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.content.lock().records.values().cloned().collect())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Writes the balance and the member's id. The id makes the snapshots of equal states differ,
    /// as the files of real databases do.
    fn snapshot(&self) -> io::Result<WriteSnapshot> {
        let balance = self.content.lock().balance;
        let words = [balance.amount, balance.is_in_cents.into(), self.id].map(u64::to_le_bytes);
        Ok(Box::new(move |out| out.write_all(words.as_flattened())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut words = [[0; 8]; 3];
        from.read_exact(words.as_flattened_mut())?;

        let [amount, is_in_cents, _sender] = words.map(u64::from_le_bytes);
        self.content.lock().balance = Balance { amount, is_in_cents: is_in_cents == 1 };
        Ok(())
    }

    fn version_of(command: &Command) -> u32 {
        matches!(command, Command::ConvertToCents).into()
    }
}

/// The databases by the ids of their members.
#[derive(Default)]
struct Databases(Mutex<BTreeMap<u64, Arc<Mutex<Content>>>>);

impl Databases {
    fn open<const VERSION: u32>(
        &self,
        id: u64,
        mistake: Option<Mistake>,
    ) -> OnDisk<Account<VERSION>> {
        let content = Arc::clone(self.0.lock().entry(id).or_default());

        let mut balance = content.lock().balance;
        if mistake == Some(Mistake::ConvertsAtStart) {
            balance.convert();
        } else if mistake == Some(Mistake::ConvertsAgainAtStart) && balance.is_in_cents {
            balance.amount *= 100;
        }
        content.lock().balance = balance;

        OnDisk::new(Account { id, content, mistake })
    }
}

async fn test_upgrade(mistake: Option<Mistake>) {
    let databases = Databases::default();
    Cluster::test_upgrade(
        |id| databases.open::<0>(id, None),
        |id| databases.open::<1>(id, mistake),
        [Command::Deposit { euros: 5 }, Command::ConvertToCents],
        |account| account.content.lock().balance,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_command_converts_a_state_on_disk() {
    test_upgrade(None).await;
}

#[tokio::test(start_paused = true)]
async fn the_test_of_an_upgrade_compares_states_on_disk_in_both_phases() {
    for (mistake, phase) in [
        (Mistake::NewEffect, "before the finalization"),
        (Mistake::ConvertsAtStart, "before the finalization"),
        (Mistake::ConvertsAgainAtStart, "after the finalization"),
    ] {
        let failure = failure_of(test_upgrade(Some(mistake))).await;

        assert!(failure.contains("different states"), "{failure}");
        assert!(failure.contains(phase), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_test_of_an_upgrade_compares_replies_after_the_finalization() {
    let failure = failure_of(test_upgrade(Some(Mistake::LocalReply))).await;

    let expected = "different replies to the command at position 1, after the finalization";
    assert!(failure.contains(expected), "{failure}");
}
