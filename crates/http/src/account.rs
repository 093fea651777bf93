//! The memory of one open call: its state, its request, and the buffers of its stream.
//!
//! A call that does not fit into the budget for streams is rejected, because waiting would need the
//! same memory. The memory of each connection includes a few *spare* calls, which fit under any
//! load. A login, an unlock or a keep-alive therefore always finds room.
//!
//! All anonymous callers have one owner, which also pays for each call until its caller is checked.
//! The calls of anonymous callers therefore leave room for unchecked ones, and have a deadline.

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use http::Request;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::Error;
use crate::budget::{Budgets, Charge, Owner};
use crate::connections::Connection;
use crate::slow_clients::REQUEST_TURN;

/// The size up to which a request or a buffer is part of [`CALL_BYTES`].
pub(crate) const PREPAID_REQUEST_BYTES: usize = 1024;

/// The memory of a gRPC call: its task, its HTTP/2 stream, a small request and a small response.
pub(crate) const CALL_BYTES: usize = 8 * 1024;

/// The memory of a header field, without its text.
const FIELD_BYTES: usize = 128;

/// The number of spare calls of a connection, and the size limit of each.
const SPARE_CALLS: usize = 2;
const SPARE_BYTES_MAX: usize = 3 * CALL_BYTES;

/// The expected duration of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// A call that depends only on the cluster.
    Short,
    /// A stream that must work under any load, such as keep-alives. It may be a spare call.
    Essential,
    /// A call that waits for other clients. It must leave room for their calls.
    Lasting,
}

/// The source of the accounts of one connection.
#[derive(Debug)]
pub struct Accounts {
    budgets: Budgets,
    connection: Arc<Connection>,
    spares: Arc<Semaphore>,
    /// The time limit for an anonymous caller's call, and for a request whose queue does not
    /// advance.
    wait_max: Duration,
}

impl Accounts {
    /// Creates the source for `connection`, whose calls are charged to `budgets`.
    pub fn new(
        budgets: Budgets,
        connection: Arc<Connection>,
        request_timeout: Duration,
    ) -> Arc<Self> {
        let spares = Arc::new(Semaphore::new(SPARE_CALLS));

        // A waiting request must outlast the one that it displaces.
        let wait_max = request_timeout.saturating_add(REQUEST_TURN);
        Arc::new(Self { budgets, connection, spares, wait_max })
    }

    /// Returns the accounts of a connection without a socket, whose budgets each have `capacity`.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test(capacity: usize) -> Arc<Self> {
        let [streams, requests, responses] = [capacity; 3].map(crate::budget::Budget::new);
        let budgets = Budgets { streams, requests, responses };
        Self::new(budgets, Connection::unlisted(), Duration::from_secs(7))
    }

    /// Opens the account of a call whose state needs `bytes`. Returns `None` if it does not fit.
    pub fn open(self: &Arc<Self>, owner: Owner, bytes: usize) -> Option<Arc<Account>> {
        let payment = match self.budgets.streams.try_reserve(owner, bytes) {
            Some(charge) => Payment::charged(charge),
            None => self.spare(bytes)?,
        };
        Some(self.account(owner, bytes, payment))
    }

    /// Opens the account of an HTTP/1 call, whose state is part of the connection's memory.
    pub fn open_only(self: &Arc<Self>, owner: Owner) -> Arc<Account> {
        self.account(owner, 0, Payment::Connection)
    }

    /// Returns the number of open accounts, if the caller has the only other handle.
    pub(crate) fn open_calls(self: &Arc<Self>) -> usize {
        Arc::strong_count(self) - 1
    }

    /// Takes one of the connection's spare calls, if one is free and large enough.
    fn spare(&self, bytes: usize) -> Option<Payment> {
        if SPARE_BYTES_MAX < bytes {
            return None;
        }
        let permit = self.spares.clone().try_acquire_owned().ok()?;
        Some(Payment::Spare { _permit: permit })
    }

    fn account(self: &Arc<Self>, owner: Owner, bytes: usize, payment: Payment) -> Arc<Account> {
        let terms = Terms { owner, lifetime: Lifetime::Short, is_settled: false };
        let account = Arc::new(Account {
            accounts: self.clone(),
            bytes,
            state: Mutex::new(State { terms, payment, request: None }),
            has_overflowed: AtomicBool::new(false),
            deadline: OnceLock::new(),
            task: OnceLock::new(),
        });

        if owner.is_anonymous() {
            account.start_deadline();
        }
        account
    }
}

/// Returns the memory for the path and the headers of a request.
pub fn head_bytes<B>(request: &Request<B>) -> usize {
    let mut bytes = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    for (name, value) in request.headers() {
        bytes += FIELD_BYTES + name.as_str().len() + value.len();
    }
    bytes
}

/// The charges of one call.
#[derive(Debug)]
pub struct Account {
    accounts: Arc<Accounts>,
    /// The memory for the call's state.
    bytes: usize,
    state: Mutex<State>,
    /// True if received data was dropped, because no memory was left to keep it.
    has_overflowed: AtomicBool,
    /// The handle whose drop cancels the deadline for anonymous callers.
    deadline: OnceLock<oneshot::Sender<()>>,
    /// The task of an HTTP/2 call. Aborting it resets the stream.
    pub task: OnceLock<AbortHandle>,
}

#[derive(Debug)]
struct State {
    terms: Terms,
    payment: Payment,
    request: Option<Charge>,
}

/// The means by which a call pays for its state.
#[derive(Debug)]
enum Payment {
    Charged { _charge: Charge },
    Spare { _permit: OwnedSemaphorePermit },
    Connection,
}

impl Payment {
    fn charged(_charge: Charge) -> Self {
        Self::Charged { _charge }
    }
}

impl Account {
    /// Runs the call's handler. A short call's request is charged until the handler ends.
    pub(crate) async fn run_handler<F: Future>(self: Arc<Self>, handler: F) -> F::Output {
        struct Executing(Arc<Account>);
        impl Drop for Executing {
            fn drop(&mut self) {
                let mut state = self.0.state.lock();
                if state.terms.lifetime == Lifetime::Short {
                    state.request = None;
                }
            }
        }
        let _executing = Executing(self);
        handler.await
    }

    /// Returns the call's connection.
    pub fn connection(&self) -> &Connection {
        &self.accounts.connection
    }

    /// Returns the owner of the call's charges.
    pub fn owner(&self) -> Owner {
        self.terms().owner
    }

    /// Charges the call to its checked caller, before its request is read. Fails if neither that
    /// caller's share of the budget nor a spare call can hold it.
    pub fn settle(self: &Arc<Self>, owner: Owner, lifetime: Lifetime) -> Result<(), Error> {
        if owner.is_anonymous() {
            self.start_deadline();
        }

        let terms = Terms { owner, lifetime, is_settled: true };
        let mut state = self.state.lock();
        let before = mem::replace(&mut state.terms, terms);

        let is_paid = before.owner == owner
            && before.lifetime == lifetime
            && before.needs_headroom() == terms.needs_headroom();
        if is_paid {
            return Ok(());
        }

        let streams = &self.accounts.budgets.streams;
        let charge = if terms.needs_headroom() || lifetime == Lifetime::Essential {
            streams.try_reserve_lasting(owner, self.bytes)
        } else {
            streams.try_reserve(owner, self.bytes)
        };

        // The new payment replaces the one that was made for the presumed owner.
        state.payment = match (charge, &state.payment) {
            // The state of an HTTP/1 call is a part of its connection's memory.
            (_, Payment::Connection) => return Ok(()),
            (Some(charge), _) => Payment::charged(charge),
            // A lasting call must not occupy a spare one, which an unlock may need to end it.
            (None, _) if lifetime == Lifetime::Lasting => return Err(Error::Overloaded),
            (None, Payment::Spare { .. }) => return Ok(()),
            (None, Payment::Charged { .. }) => {
                self.accounts.spare(self.bytes).ok_or(Error::Overloaded)?
            }
        };
        Ok(())
    }

    /// Ends the call at a deadline, if it then still belongs to an anonymous caller.
    fn start_deadline(self: &Arc<Self>) {
        self.deadline.get_or_init(|| {
            let (handle, dropped) = oneshot::channel();
            let account = Arc::downgrade(self);
            let wait_max = self.accounts.wait_max;

            tokio::spawn(async move {
                let is_late = timeout(wait_max, dropped).await.is_err();
                if is_late && let Some(account) = account.upgrade() {
                    account.on_deadline();
                }
            });
            handle
        });
    }

    fn on_deadline(&self) {
        // The only essential stream that an anonymous caller may open is a probe, which may last
        // for ever.
        let Terms { owner, lifetime, .. } = self.terms();
        if !owner.is_anonymous() || lifetime == Lifetime::Essential {
            return;
        }

        // If the task has ended, only the connection still holds the response.
        match self.task.get() {
            Some(task) if !task.is_finished() => task.abort(),
            Some(_) | None => self.connection().end_as_stalled(),
        }
    }

    /// Reserves the memory of a request. A short call waits its turn. Any other call would keep
    /// others waiting indefinitely, so its request is charged to its stream.
    pub(crate) async fn reserve_request(
        self: &Arc<Self>,
        bytes: usize,
        received: usize,
    ) -> Result<Charge, Error> {
        let budgets = &self.accounts.budgets;
        let Terms { owner, lifetime, .. } = self.terms();
        if lifetime != Lifetime::Short {
            return budgets.streams.try_reserve_lasting(owner, bytes).ok_or(Error::Overloaded);
        }
        if let Some(charge) = budgets.requests.try_reserve(owner, bytes) {
            return Ok(charge);
        }

        // Large writes may fill that budget while they wait for a checkpoint. A small request needs
        // hardly more of its stream's memory to run than it would need to wait behind them.
        if bytes <= CALL_BYTES
            && let Some(charge) = budgets.streams.try_reserve_lasting(owner, bytes)
        {
            return Ok(charge);
        }

        // The bytes that have already arrived stay in memory while the call waits.
        let mut waiting = self.cover();
        let is_covered = waiting.try_resize(received);
        if !is_covered {
            return Err(Error::Overloaded);
        }

        // This future needs no waker. The task that records an overflow is this one, and wakes
        // itself.
        let overflow = poll_fn(|_| {
            if self.has_overflowed.load(Ordering::Relaxed) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });

        // The overflow needs to end only a wait. After a grant, reading the body reports it.
        let turn = budgets.requests.reserve_unless_stuck(owner, bytes, self.accounts.wait_max);
        tokio::select! {
            biased;
            charge = turn => charge.ok_or(Error::Overloaded),
            () = overflow => Err(Error::Overloaded),
        }
    }

    /// Completes once another call waits for the memory of a request.
    pub(crate) async fn contended(&self, request: &Charge) {
        self.accounts.budgets.requests.contended(request).await;
    }

    /// Completes once a request must give way to another owner, even if it makes progress.
    pub(crate) async fn displaced(&self, request: &Charge) {
        self.accounts.budgets.requests.displaced(request).await;
    }

    /// Keeps the charge of a received request.
    pub(crate) fn hold_request(&self, request: Charge) {
        self.state.lock().request = Some(request);
    }

    /// Reduces the charge of a received request to `bytes`.
    pub(crate) fn shrink_request(&self, bytes: usize) {
        if let Some(request) = &mut self.state.lock().request {
            request.shrink_to(bytes);
        }
    }

    pub(crate) fn has_request(&self) -> bool {
        self.state.lock().request.is_some()
    }

    /// Records that received data was dropped, and returns the error of the call.
    pub(crate) fn on_overflow(&self) -> Error {
        self.has_overflowed.store(true, Ordering::Relaxed);
        match self.terms().lifetime {
            Lifetime::Short => Error::Overloaded,
            Lifetime::Essential | Lifetime::Lasting => Error::StreamOverloaded,
        }
    }

    /// Returns an empty charge for a buffer of this call.
    pub fn cover(self: &Arc<Self>) -> Cover {
        Cover { account: self.clone(), charge: None }
    }

    fn terms(&self) -> Terms {
        self.state.lock().terms
    }
}

/// The conditions under which a call is charged.
#[derive(Clone, Copy, Debug)]
struct Terms {
    owner: Owner,
    lifetime: Lifetime,
    /// True once the caller is checked. Until then, the owner is only presumed.
    is_settled: bool,
}

impl Terms {
    /// Returns true if the call's charges must leave room for other calls of the same owner.
    fn needs_headroom(self) -> bool {
        self.lifetime == Lifetime::Lasting || (self.is_settled && self.owner.is_anonymous())
    }
}

/// The charge for one buffer of a call. It never waits, and a small buffer is free.
#[derive(Debug)]
pub struct Cover {
    account: Arc<Account>,
    charge: Option<Charge>,
}

impl Cover {
    /// Returns the account of the buffer's call.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Sets the size of the buffer. Returns false if it does not fit; shrinking always succeeds.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        if bytes <= PREPAID_REQUEST_BYTES {
            self.charge = None;
            return true;
        }

        // An empty reservation always succeeds.
        let terms = self.account.terms();
        if self.charge.is_none() {
            self.charge = self.account.accounts.budgets.streams.try_reserve(terms.owner, 0);
        }
        let Some(charge) = &mut self.charge else { return false };

        let missing = bytes.saturating_sub(charge.amount());
        if missing == 0 {
            charge.shrink_to(bytes);
            true
        } else if terms.needs_headroom() {
            charge.try_grow_lasting(missing)
        } else {
            charge.try_grow(missing)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    const USER: Owner = Owner::User(1);

    fn open_all(accounts: &Arc<Accounts>, lifetime: Lifetime) -> Vec<Arc<Account>> {
        let open = || accounts.open(Owner::Anonymous, CALL_BYTES);
        from_fn(|| open().filter(|account| account.settle(USER, lifetime).is_ok())).collect()
    }

    #[tokio::test]
    async fn an_owner_with_all_watches_can_still_renew_and_unlock() {
        let accounts = Accounts::for_test(160 * CALL_BYTES);
        let watches = open_all(&accounts, Lifetime::Lasting);
        let renewals = open_all(&accounts, Lifetime::Essential);
        let unlocks = open_all(&accounts, Lifetime::Short);
        assert_eq!([watches.len(), renewals.len(), unlocks.len()], [69, SPARE_CALLS, 10]);
    }

    #[tokio::test]
    async fn the_calls_of_anonymous_callers_leave_capacity_for_the_first_calls_of_a_user() {
        let accounts = Accounts::for_test(160 * CALL_BYTES);
        let open = || accounts.open(Owner::Anonymous, CALL_BYTES);
        let is_admitted =
            |login: &Arc<Account>| login.settle(Owner::Anonymous, Lifetime::Short).is_ok();
        let _logins: Vec<_> = from_fn(|| open().filter(is_admitted)).collect();

        let unchecked: Vec<_> = from_fn(open).collect();
        assert_eq!(unchecked.len(), 11);
        assert!(unchecked.iter().all(|call| call.settle(USER, Lifetime::Short).is_ok()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_calls_of_anonymous_callers_end_at_the_deadline() {
        let accounts = Accounts::for_test(160 * CALL_BYTES);
        let cases = [
            (Owner::Anonymous, None, true),
            (Owner::Anonymous, Some((Owner::Anonymous, Lifetime::Short)), true),
            (USER, Some((Owner::Anonymous, Lifetime::Lasting)), true),
            (Owner::Anonymous, Some((Owner::Anonymous, Lifetime::Essential)), false),
            (Owner::Anonymous, Some((USER, Lifetime::Lasting)), false),
        ];

        for (presumed, settled, is_ended) in cases {
            let account = accounts.open(presumed, CALL_BYTES).unwrap();
            let task = tokio::spawn(std::future::pending::<()>());
            account.task.set(task.abort_handle()).unwrap();
            if let Some((owner, lifetime)) = settled {
                account.settle(owner, lifetime).unwrap();
            }

            let ended = timeout(2 * accounts.wait_max, task).await;
            assert_eq!(ended.is_ok(), is_ended, "{settled:?}");
        }
    }

    #[tokio::test]
    async fn anonymous_calls_leave_capacity_for_a_login_on_another_connection() {
        let accounts = Accounts::for_test(160 * CALL_BYTES);
        let flood = Vec::from_iter(from_fn(|| accounts.open(Owner::Anonymous, CALL_BYTES)));
        assert_eq!(flood.len(), 80 + SPARE_CALLS);
        let other = Accounts::new(accounts.budgets.clone(), Connection::unlisted(), Duration::ZERO);
        assert!(other.open(Owner::Anonymous, CALL_BYTES).is_some());
        assert!(other.open(Owner::Anonymous, SPARE_BYTES_MAX + 1).is_none());
    }
}
