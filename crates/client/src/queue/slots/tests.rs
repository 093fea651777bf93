use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;

fn job(delivery: u64) -> Message {
    Message { delivery, ..Message::default() }
}

fn suspect(delivery: u64) -> Message {
    Message { must_run_exclusively: true, ..job(delivery) }
}

fn in_time(messages: Vec<Message>) -> Taken {
    Taken { messages, is_late: false }
}

fn succeeded(delivery: u64) -> Event {
    Event::Ended { delivery, outcome: Outcome::Succeeded }
}

fn take(max: usize) -> Step {
    Step::Send(Request::Take { max, wait: TAKE_WAIT })
}

fn ack(deliveries: &[u64], take_max: Option<usize>) -> Step {
    Step::Send(Request::Ack { deliveries: deliveries.to_vec(), take_max })
}

fn confirm(deliveries: &[u64], is_exclusive: bool) -> Step {
    Step::Send(Request::Confirm { deliveries: deliveries.to_vec(), is_exclusive })
}

/// Returns four slots, whose first take is pending.
fn taking() -> Slots {
    let mut slots = Slots::new(4, false);
    assert_eq!(slots.next_step(), Some(take(4)));
    slots
}

/// Returns all steps that follow an event.
fn after(slots: &mut Slots, event: Event) -> Vec<Step> {
    slots.on_event(event);
    Vec::from_iter(std::iter::from_fn(|| slots.next_step()))
}

#[test]
fn a_backlog_needs_one_write_for_all_jobs_that_ended_meanwhile() {
    let slots = &mut taking();
    after(slots, Event::Taken(in_time(Vec::from_iter((1..=4).map(job)))));
    assert_eq!(after(slots, succeeded(1)), [ack(&[1], Some(1))]);

    assert_eq!(after(slots, succeeded(2)), []);
    assert_eq!(after(slots, succeeded(3)), []);
    assert_eq!(after(slots, Event::Ended { delivery: 4, outcome: Outcome::Acknowledged }), []);

    let answer = Event::Acknowledged { count: 1, taken: Some(in_time(vec![job(5)])) };
    assert_eq!(after(slots, answer), [Step::Run(vec![job(5)]), ack(&[2, 3], Some(3))]);
}

#[test]
fn a_waiting_take_delays_no_acknowledgement() {
    let slots = &mut taking();
    let answer = Event::Taken(in_time(vec![job(1)]));
    assert_eq!(after(slots, answer), [Step::Run(vec![job(1)]), take(3)]);
    assert_eq!(after(slots, succeeded(1)), [ack(&[1], None)]);
}

#[test]
fn each_suspect_runs_after_all_other_jobs_are_confirmed() {
    let slots = &mut taking();
    let answer = Event::Taken(in_time(vec![suspect(1), job(2), suspect(3)]));
    assert_eq!(after(slots, answer), [Step::Run(vec![job(2)])]);

    for (ended, next) in [(2, 1), (1, 3)] {
        assert_eq!(after(slots, succeeded(ended)), [ack(&[ended], None)]);

        let answer = Event::Acknowledged { count: 1, taken: None };
        assert_eq!(after(slots, answer), [confirm(&[next], true)]);

        let answer = Event::Confirmed { lost: Vec::new() };
        assert_eq!(after(slots, answer), [Step::Run(vec![suspect(next)])]);
    }

    let end = Event::Ended { delivery: 3, outcome: Outcome::Acknowledged };
    assert_eq!(after(slots, end), [take(4)]);
}

#[test]
fn random_runs_keep_the_invariants_and_end() {
    for seed in 0..1000 {
        let mut model = Model::new(seed);
        while !model.advance() {}
    }
}

/// The stage of a job that occupies a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Late { is_suspect: bool },
    Suspect,
    Ready,
    ReadyAlone,
    Running,
    RunningAlone,
    Succeeded,
    Reporting,
}

/// A cluster and handlers that answer in a random order, and check each step.
struct Model {
    seed: u64,
    random: Rng,
    slots: Slots,
    jobs: BTreeMap<u64, Stage>,
    requests: Vec<Request>,
    last_delivery: u64,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let slots = Slots::new(random.usize(1..6), random.bool());
        Self { seed, random, slots, jobs: BTreeMap::new(), requests: Vec::new(), last_delivery: 0 }
    }

    /// Executes a step or delivers an event. Returns true at the end of the run.
    fn advance(&mut self) -> bool {
        let is_running = |stage: &Stage| matches!(stage, Stage::Running | Stage::RunningAlone);
        let running = self.jobs.iter().filter(|(_, stage)| is_running(stage));
        let running = Vec::from_iter(running.map(|(delivery, _)| *delivery));
        let pending = running.len() + self.requests.len();

        let event = if self.random.u8(..100) == 0 {
            if self.random.bool() { Event::Stop } else { Event::Interrupt }
        } else if pending == 0 || self.random.bool() {
            let step = self.slots.next_step();
            assert!(step.is_some() || pending > 0, "seed {}: the worker hangs", self.seed);
            return step.is_some_and(|step| self.execute(step));
        } else if let Some(delivery) = running.get(self.random.usize(..pending)) {
            self.end(*delivery)
        } else {
            let request = self.requests.swap_remove(self.random.usize(..self.requests.len()));
            self.answer(request)
        };

        let before = self.slots.phase();
        self.slots.on_event(event);
        assert!(before <= self.slots.phase(), "seed {}", self.seed);
        assert!(self.jobs.len() <= self.slots.concurrency, "seed {}", self.seed);
        false
    }

    fn execute(&mut self, step: Step) -> bool {
        let is_allowed = self.is_allowed(&step);
        assert!(is_allowed, "seed {}: {step:?} with {:?}", self.seed, self.jobs);

        match step {
            Step::Run(jobs) => {
                for job in jobs {
                    let is_alone = job.must_run_exclusively;
                    let stage = if is_alone { Stage::RunningAlone } else { Stage::Running };
                    self.jobs.insert(job.delivery, stage);
                }
            }
            Step::Send(request) => {
                if let Request::Ack { deliveries, .. } | Request::Release { deliveries } = &request
                {
                    self.jobs
                        .extend(deliveries.iter().map(|&delivery| (delivery, Stage::Reporting)));
                }
                self.requests.push(request);
            }
            Step::End => return true,
        }
        false
    }

    fn is_allowed(&self, step: &Step) -> bool {
        let is_running = self.slots.phase() == Phase::Running;
        let stages = |deliveries: &[u64]| {
            Vec::from_iter(deliveries.iter().map(|delivery| self.jobs[delivery]))
        };

        match step {
            Step::Run(jobs) => {
                is_running && jobs.iter().all(|job| self.can_begin(self.jobs[&job.delivery]))
            }
            Step::Send(Request::Take { max, .. }) => self.can_take(*max, 0),
            Step::Send(Request::Ack { deliveries, take_max }) => {
                let is_first =
                    !self.requests.iter().any(|sent| matches!(sent, Request::Ack { .. }));
                let successes = self.jobs.values().filter(|stage| **stage == Stage::Succeeded);
                let has_all = stages(deliveries).iter().eq(successes);
                is_first
                    && has_all
                    && take_max.is_none_or(|max| self.can_take(max, deliveries.len()))
            }
            Step::Send(Request::Confirm { deliveries, is_exclusive: true }) => {
                is_running && stages(deliveries) == [Stage::Suspect]
            }
            Step::Send(Request::Confirm { deliveries, is_exclusive: false }) => {
                let is_late = |stage: &Stage| matches!(stage, Stage::Late { .. });
                is_running && stages(deliveries).iter().all(is_late)
            }
            Step::Send(Request::Release { deliveries }) => {
                let begun =
                    [Stage::Running, Stage::RunningAlone, Stage::Succeeded, Stage::Reporting];
                !stages(deliveries).iter().any(|stage| begun.contains(stage))
            }
            Step::End => !is_running && self.jobs.is_empty() && self.requests.is_empty(),
        }
    }

    fn can_begin(&self, stage: Stage) -> bool {
        let others = self.jobs.values().filter(|stage| **stage != Stage::Suspect).count() - 1;
        let is_alone = others == 0 && self.requests.is_empty();
        let has_lone_job = self.jobs.values().any(|stage| *stage == Stage::RunningAlone);

        (stage == Stage::Ready && !has_lone_job) || (stage == Stage::ReadyAlone && is_alone)
    }

    fn can_take(&self, max: usize, freed: usize) -> bool {
        let is_take = |request: &Request| {
            matches!(request, Request::Take { .. } | Request::Ack { take_max: Some(_), .. })
        };
        let is_pending = self.requests.iter().any(is_take);
        let has_suspect = self
            .jobs
            .values()
            .any(|stage| matches!(stage, Stage::Suspect | Stage::ReadyAlone | Stage::RunningAlone));
        let free = self.slots.concurrency + freed - self.jobs.len();

        self.slots.phase() == Phase::Running
            && !is_pending
            && !has_suspect
            && max == free
            && max > 0
    }

    fn end(&mut self, delivery: u64) -> Event {
        if self.random.u8(..4) == 0 {
            self.jobs.remove(&delivery);
            return Event::Ended { delivery, outcome: Outcome::Failed(String::new()) };
        }

        self.jobs.insert(delivery, Stage::Succeeded);
        succeeded(delivery)
    }

    fn answer(&mut self, request: Request) -> Event {
        match request {
            Request::Take { .. } if self.random.u8(..50) == 0 => Event::TakeFailed,
            Request::Take { max, .. } => Event::Taken(self.take(max)),
            Request::Ack { deliveries, take_max } => {
                self.jobs.retain(|delivery, _| !deliveries.contains(delivery));
                let taken = take_max.map(|max| self.take(max));
                Event::Acknowledged { count: deliveries.len(), taken }
            }
            Request::Confirm { deliveries, .. } => self.confirm(deliveries),
            Request::Release { deliveries } => {
                self.jobs.retain(|delivery, _| !deliveries.contains(delivery));
                Event::Released { count: deliveries.len() }
            }
        }
    }

    fn take(&mut self, max: usize) -> Taken {
        let count = if self.random.bool() { max } else { self.random.usize(..=max) };
        let is_late = self.random.u8(..4) == 0;

        let mut messages = Vec::new();
        for _ in 0..count {
            let is_suspect = self.random.u8(..8) == 0;
            let stage = if is_late { Stage::Late { is_suspect } } else { admitted(is_suspect) };

            self.last_delivery += 1;
            self.jobs.insert(self.last_delivery, stage);
            messages.push(Message { must_run_exclusively: is_suspect, ..job(self.last_delivery) });
        }
        Taken { messages, is_late }
    }

    fn confirm(&mut self, deliveries: Vec<u64>) -> Event {
        // Such jobs stay late, so any step but their release fails.
        if self.random.u8(..8) == 0 {
            let late = Stage::Late { is_suspect: false };
            self.jobs.extend(deliveries.iter().map(|&delivery| (delivery, late)));
            return Event::Unconfirmed;
        }

        let mut lost = Vec::new();
        for delivery in deliveries {
            let stage = self.jobs.remove(&delivery);
            if self.random.u8(..4) == 0 {
                lost.push(delivery);
            } else if let Some(Stage::Late { is_suspect }) = stage {
                self.jobs.insert(delivery, admitted(is_suspect));
            } else {
                self.jobs.insert(delivery, Stage::ReadyAlone);
            }
        }
        Event::Confirmed { lost }
    }
}

fn admitted(is_suspect: bool) -> Stage {
    if is_suspect { Stage::Suspect } else { Stage::Ready }
}
