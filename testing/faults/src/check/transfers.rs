//! Checks that each transfer of money was applied exactly once.
//!
//! All amounts differ, so a lost transfer and a doubled one never cancel in the balances. Three
//! such errors could. Each transfer therefore also writes a receipt, whose version counts its puts.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

/// The number of accounts. It is small, so that transfers conflict.
const ACCOUNTS: u32 = 8;

/// The content of one job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) amount: i64,
}

impl Transfer {
    /// Returns the transfer with this number. The numbers begin at 1.
    pub(crate) fn numbered(number: u32) -> Self {
        let from = number % ACCOUNTS;
        let distance = 1 + number / ACCOUNTS % (ACCOUNTS - 1);
        Self { from, to: (from + distance) % ACCOUNTS, amount: number.into() }
    }
}

/// The keys that the transfers have written.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The balance of each account. A missing one is 0.
    pub(crate) balances: BTreeMap<u32, i64>,
    /// The version of each transfer's receipt.
    pub(crate) receipts: BTreeMap<u32, i64>,
}

impl Ledger {
    /// Fails unless the ledger is the result of the first `sent` transfers.
    pub(crate) fn check(&self, sent: u32) -> Result<()> {
        let mut expected = Self::default();
        for number in 1..=sent {
            let count = self.receipts.get(&number).copied().unwrap_or(0);
            ensure!(count == 1, "transfer {number} of {sent} was applied {count} times");
            expected.apply(number);
        }

        let count = self.receipts.len();
        ensure!(count == expected.receipts.len(), "{sent} transfers have left {count} receipts");
        ensure!(
            self.balances == expected.balances,
            "the balances are {:?}, but the transfers result in {:?}",
            self.balances,
            expected.balances
        );
        Ok(())
    }

    fn apply(&mut self, number: u32) {
        let Transfer { from, to, amount } = Transfer::numbered(number);
        *self.balances.entry(from).or_default() -= amount;
        *self.balances.entry(to).or_default() += amount;
        *self.receipts.entry(number).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(numbers: impl IntoIterator<Item = u32>) -> Ledger {
        let mut ledger = Ledger::default();
        for number in numbers {
            ledger.apply(number);
        }
        ledger
    }

    fn refusal(ledger: &Ledger, sent: u32) -> String {
        ledger.check(sent).unwrap_err().to_string()
    }

    #[test]
    fn the_order_of_transfers_is_irrelevant() {
        ledger([3, 1, 2]).check(3).unwrap();
    }

    #[test]
    fn a_lost_doubled_or_invented_transfer_is_refused() {
        assert_eq!(refusal(&ledger([1, 3]), 3), "transfer 2 of 3 was applied 0 times");
        assert_eq!(refusal(&ledger([1, 2, 2, 3]), 3), "transfer 2 of 3 was applied 2 times");
        assert_eq!(refusal(&ledger(1..=4), 3), "3 transfers have left 4 receipts");
    }

    #[test]
    fn half_of_a_transfer_is_refused() {
        let mut torn = ledger(1..=3);
        torn.balances.remove(&Transfer::numbered(3).to);
        assert!(refusal(&torn, 3).starts_with("the balances are"));
    }

    #[test]
    fn a_lost_and_a_doubled_transfer_never_cancel() {
        // These transfers use each pair of accounts twice.
        let sent = 2 * ACCOUNTS * (ACCOUNTS - 1);
        let correct = ledger(1..=sent);

        for lost in 1..=sent {
            for doubled in (1..=sent).filter(|number| *number != lost) {
                let applied = (1..=sent).filter(|number| *number != lost).chain([doubled]);
                assert_ne!(ledger(applied).balances, correct.balances, "{lost}, {doubled}");
            }
        }
    }
}
