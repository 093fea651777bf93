//! The check that no cost grows without its price.
//!
//! Two members hold a data set, and one that is four times as large. A [`Meter`] measures from
//! outside what the same request costs each of them. The members only report what they have
//! reserved, so work that they forget is a cost without a price.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use quorate_net::Connector;
use tokio::time::sleep;
use tonic::transport::Channel;

use super::{Attacker, BYSTANDER, DataSet, GROWTH, Generator, Outcome, Request, Sender, methods};
use crate::clients::caller::Caller;

/// The number of measurements that must all break a rule. A single one may include other work.
const ATTEMPTS: usize = 3;
/// The number of unread retries of a write.
const RETRIES: usize = 8;
/// The factor by which a cost may rise without a price. A search in a larger index needs longer.
const RISE_MAX: f64 = 2.0;
/// The silence after which a watch or a wait is left.
const IDLE_MAX: Duration = Duration::from_millis(50);
/// The time for which an idle member is measured. It includes the periodic work.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// The first id of a session that the data set does not have.
const FIRST_SESSION: u64 = 1 << 32;

/// An instrument that measures one member from outside.
pub trait Meter {
    /// Runs `work`, and waits for its later effects. Returns one cost for each [`Rule`].
    fn measure(&self, work: impl Future<Output = ()>) -> impl Future<Output = Vec<f64>>;
}

/// The limit on the growth of one cost.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// The name and the unit of the cost.
    pub name: &'static str,
    /// The growth that is ignored.
    pub noise: f64,
    /// The reservation that pays for any further growth.
    pub price: Price,
}

/// The reservation that pays for a cost. A denied request pays with none of them.
#[derive(Clone, Copy, Debug)]
pub enum Price {
    /// Reserved memory, of which each byte pays for this cost.
    Bytes(f64),
    /// A share of the budget for pending writes, which as a whole pays for this cost.
    Share(f64),
    /// A turn on a thread, which lasts as long as the work.
    Turn,
}

/// The costs of some work, and the reservations for it.
#[derive(Clone, Debug)]
pub struct Sample {
    /// One cost for each [`Rule`].
    pub costs: Vec<f64>,
    /// The reserved memory.
    pub bytes: f64,
    /// The reserved share of the budget for pending writes.
    pub share: f64,
    /// The end of the call.
    pub outcome: Outcome,
    /// True if the member has applied an entry.
    has_written: bool,
}

impl Rule {
    /// Returns true if the cost at `index` has grown by more than the price pays for. It uses the
    /// whole price, because some requests always reserve their upper bound.
    fn is_broken(self, index: usize, [small, large]: &[Sample; 2], is_denied: bool) -> bool {
        let paid = match self.price {
            _ if is_denied => 0.0,
            Price::Bytes(rate) => rate * large.bytes,
            Price::Share(rate) => rate * large.share,
            Price::Turn => f64::INFINITY,
        };

        let has_grown = large.costs[index] > RISE_MAX * small.costs[index];
        has_grown && large.costs[index] - small.costs[index] > self.noise + paid
    }
}

/// A cost that has grown without its price.
#[derive(Debug)]
pub struct Finding {
    /// The caller.
    pub caller: &'static str,
    /// The name of the request, and the way in which it was sent.
    pub case: String,
    /// The name of the broken rule.
    pub rule: &'static str,
    costs: [f64; 2],
    samples: [Sample; 2],
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { caller, case, rule, costs, samples: [small, large] } = self;
        write!(f, "{caller}, {case}: {:.0} -> {:.0} {rule}", costs[0], costs[1])?;
        write!(f, "; reserved {} -> {} bytes", small.bytes, large.bytes)?;
        write!(f, " and shares of {:.5} -> {:.5}; {:?}", small.share, large.share, large.outcome)
    }
}

/// A member that has loaded a data set.
#[derive(Debug)]
pub struct Subject<M> {
    /// The data of the member.
    pub data: DataSet,
    /// The URL for clients.
    pub url: String,
    /// The connector that reaches the member.
    pub connector: Connector,
    /// The instrument that measures the member.
    pub meter: M,
}

/// One caller at one subject.
struct Client<'a, M> {
    subject: &'a Subject<M>,
    sender: Sender,
    anonymous: Caller,
    /// The totals after the last measurement, if it has read them. They serve the next one too.
    totals: Option<Totals>,
}

/// The member's counters.
#[derive(Clone, Copy)]
struct Totals {
    bytes: f64,
    shares: f64,
    entries: f64,
}

/// The work that is measured.
#[derive(Clone, Copy)]
enum Work<'a> {
    Idle,
    /// A request in a new session.
    First(&'a Request),
    /// Unread retries of the last request.
    Retries(&'a Request),
}

impl<'a, M: Meter> Client<'a, M> {
    /// Connects as `user`, or without a login.
    async fn new(subject: &'a Subject<M>, user: Option<&str>) -> Self {
        let endpoint = Channel::from_shared(subject.url.clone()).unwrap();
        let anonymous =
            Caller::new(endpoint.connect_with_connector_lazy(subject.connector.clone()));
        let caller = match user {
            Some(user) => anonymous.login(user).await,
            None => anonymous.clone(),
        };

        let sender = Sender::new(&subject.url, subject.connector.clone(), &caller, IDLE_MAX);
        Self { subject, sender, anonymous, totals: None }
    }

    /// Measures the costs, and reads the price.
    async fn sample(&mut self, work: Work<'_>, session: u64) -> Sample {
        let before = match self.totals {
            Some(totals) => totals,
            None => self.scrape().await,
        };
        let sample = self.sample_unpriced(work, session).await;
        let after = self.scrape().await;

        self.totals = Some(after);
        Sample {
            bytes: after.bytes - before.bytes,
            share: after.shares - before.shares,
            has_written: after.entries > before.entries,
            ..sample
        }
    }

    /// Measures only the costs, which is much faster.
    async fn sample_unpriced(&mut self, work: Work<'_>, session: u64) -> Sample {
        let sender = self.sender.in_session(session);
        let mut outcome = Outcome::Served;
        let run = async {
            match work {
                Work::Idle => sleep(IDLE_TIME).await,
                Work::First(request) => outcome = sender.send(request).await,
                Work::Retries(request) => outcome = sender.send_unread(request, RETRIES).await,
            }
        };
        let costs = self.subject.meter.measure(run).await;

        self.totals = None;
        Sample { costs, bytes: 0.0, share: 0.0, outcome, has_written: false }
    }

    async fn scrape(&self) -> Totals {
        let page = self.anonymous.http("GET /metrics", "").await.text().await;

        // Parsing the whole page would need longer than most requests do.
        let value = |name: &str| {
            let (_, rest) = page.split_once(&format!("\n{name} ")).expect(name);
            rest.lines().next().unwrap().parse().unwrap()
        };
        Totals {
            bytes: value("quorate_reserved_bytes_total"),
            shares: value("quorate_reserved_write_shares_total"),
            entries: value("etcd_server_proposals_applied_total"),
        }
    }
}

impl<M: Meter> Subject<M> {
    /// Measures the bystander's put. Its costs can serve as the units of the rules.
    pub async fn small_puts(&self, count: u64) -> Vec<Sample> {
        let put = methods::bystander_requests(Generator { data: &self.data, bytes: 0 }).remove(0);
        let mut client = Client::new(self, Some(BYSTANDER)).await;

        let mut samples = Vec::new();
        for number in 1..=count {
            samples.push(client.sample(Work::First(&put), FIRST_SESSION - number).await);
        }
        samples
    }
}

/// The comparison of two members. The data set of the second has the grown scale of the first.
#[derive(Debug)]
pub struct Comparison<M> {
    subjects: [Subject<M>; 2],
    rules: Vec<Rule>,
    /// The id of the last session.
    session: Cell<u64>,
}

/// The results of one caller's requests.
#[derive(Debug, Default)]
pub struct Results {
    /// The costs that have grown without their price.
    pub findings: Vec<Finding>,
    /// The name of each request, and its end on the larger data set.
    pub outcomes: Vec<(String, Outcome)>,
}

impl<M: Meter> Comparison<M> {
    /// Creates a comparison with one rule for each cost that the meters return.
    pub fn new(subjects: [Subject<M>; 2], rules: Vec<Rule>) -> Self {
        Self { subjects, rules, session: Cell::new(FIRST_SESSION) }
    }

    /// Compares the idle members, and the small requests of the bystander.
    pub async fn of_bystander(&self) -> Results {
        let mut clients = self.clients(Some(BYSTANDER)).await;
        let mut results = Results::default();

        for _ in 0..ATTEMPTS {
            let samples = self.sample(&mut clients, [Work::Idle; 2]).await;
            results.findings = self.judge("nobody", "an idle member", &samples, false);
            if results.findings.is_empty() {
                break;
            }
        }

        let data = &self.subjects[0].data;
        for request in methods::bystander_requests(Generator { data, bytes: 0 }) {
            self.compare(BYSTANDER, &mut clients, [&request; 2], &mut results).await;
        }
        results
    }

    /// Compares the requests whose names contain one of the texts in `filter`, which `|` separates.
    /// They have about `size` bytes on the
    /// smaller data set. An attacker with a role destroys the data, and so must come last.
    pub async fn of_attacker(&self, attacker: Attacker, size: usize, filter: &str) -> Results {
        let user = (attacker != Attacker::Anonymous).then(|| attacker.name());
        let mut clients = self.clients(user).await;

        // Even a denied request must be decoded, so it has the same size on both data sets.
        let large_size = if attacker.has_role() { size * usize::from(GROWTH) } else { size };
        let small = super::requests(&self.subjects[0].data, &[size]);
        let large = super::requests(&self.subjects[1].data, &[large_size]);

        let mut results = Results::default();
        for (small, large) in small.iter().zip(&large) {
            assert_eq!(small.name, large.name);
            if !filter.split('|').any(|part| small.name.contains(part)) {
                continue;
            }

            // Without a role, most requests are rejected at a constant cost, and need no price.
            if !attacker.has_role()
                && let Some(outcome) = self.rejected_for_free(&mut clients, [small, large]).await
            {
                results.outcomes.push((large.name.clone(), outcome));
                continue;
            }
            self.compare(attacker.name(), &mut clients, [small, large], &mut results).await;
        }
        results
    }

    async fn clients(&self, user: Option<&str>) -> [Client<'_, M>; 2] {
        let [small, large] = &self.subjects;
        [Client::new(small, user).await, Client::new(large, user).await]
    }

    /// Returns the outcome of a request, if it is rejected and none of its costs grows.
    async fn rejected_for_free(
        &self,
        clients: &mut [Client<'_, M>; 2],
        [small, large]: [&Request; 2],
    ) -> Option<Outcome> {
        self.session.set(self.session.get() + 1);
        let samples = [
            clients[0].sample_unpriced(Work::First(small), self.session.get()).await,
            clients[1].sample_unpriced(Work::First(large), self.session.get()).await,
        ];

        let mut rules = self.rules.iter().enumerate();
        let has_grown = rules.any(|(index, rule)| rule.is_broken(index, &samples, true));

        let [_, Sample { outcome, .. }] = samples;
        (matches!(outcome, Outcome::Rejected(_)) && !has_grown).then_some(outcome)
    }

    /// Compares one request, and its retries if it writes.
    async fn compare(
        &self,
        caller: &'static str,
        clients: &mut [Client<'_, M>; 2],
        requests: [&Request; 2],
        results: &mut Results,
    ) {
        let [small, large] = requests;
        let mut findings = Vec::new();

        for attempt in 0..ATTEMPTS {
            self.session.set(self.session.get() + 1);
            let samples = self.sample(clients, requests.map(Work::First)).await;
            if attempt == 0 {
                results.outcomes.push((large.name.clone(), samples[1].outcome.clone()));
            }

            let is_denied = samples[1].outcome.is_denied() && small.size == large.size;
            let mut broken = self.judge(caller, &large.name, &samples, is_denied);

            let is_write =
                |sample: &Sample| sample.has_written && sample.outcome == Outcome::Served;
            if samples.iter().all(is_write) && !large.is_open_ended {
                let samples = self.sample(clients, requests.map(Work::Retries)).await;
                broken.extend(self.judge(
                    caller,
                    &format!("{}, retried", large.name),
                    &samples,
                    false,
                ));
            }

            // Only the findings of every attempt remain.
            if attempt > 0 {
                broken.retain(|new| findings.iter().any(|old| new.is_same(old)));
            }
            findings = broken;

            // A second attempt would not find the data that the first has destroyed.
            if findings.is_empty() || (large.is_destructive && !is_denied) {
                break;
            }
        }
        results.findings.extend(findings);
    }

    async fn sample(&self, clients: &mut [Client<'_, M>; 2], work: [Work<'_>; 2]) -> [Sample; 2] {
        let session = self.session.get();
        [clients[0].sample(work[0], session).await, clients[1].sample(work[1], session).await]
    }

    /// Returns a finding for each rule that the samples break.
    fn judge(
        &self,
        caller: &'static str,
        case: &str,
        samples: &[Sample; 2],
        is_denied: bool,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (index, rule) in self.rules.iter().enumerate() {
            if rule.is_broken(index, samples, is_denied) {
                findings.push(Finding {
                    caller,
                    case: case.to_owned(),
                    rule: rule.name,
                    costs: samples.each_ref().map(|sample| sample.costs[index]),
                    samples: samples.clone(),
                });
            }
        }
        findings
    }
}

impl Finding {
    fn is_same(&self, other: &Self) -> bool {
        self.case == other.case && self.rule == other.rule
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_may_grow_only_as_far_as_its_price_pays() {
        let sample = |cost, bytes| Sample {
            costs: vec![cost],
            bytes,
            share: 0.0,
            outcome: Outcome::Served,
            has_written: false,
        };
        let rule = Rule { name: "bytes", noise: 10.0, price: Price::Bytes(2.0) };
        let is_broken = |cost, bytes, is_denied| {
            rule.is_broken(0, &[sample(100.0, 50.0), sample(cost, bytes)], is_denied)
        };

        assert!(!is_broken(150.0, 50.0, false), "a slight rise needs no price");
        assert!(is_broken(400.0, 50.0, false), "the price has not grown");
        assert!(is_broken(400.0, 60.0, false), "the price has grown too little");
        assert!(!is_broken(400.0, 200.0, false), "the price has grown with the cost");
        assert!(is_broken(400.0, 200.0, true), "a denied request cannot pay");
    }
}
