//! Generates a schedule from a profile and a seed.
//!
//! This is *swarm testing*: each run enables a random subset of the fault kinds, at random
//! frequencies. Such runs cover more than runs with all faults enabled. For example, crashes hide
//! bugs that need a long quiet period.
//!
//! Any disk may be lost or damaged at any time. The world skips the losses that the cluster could
//! not survive (see `faults/disk_loss.rs`).

use crate::clients::{BYTES_ENOUGH, SESSIONS_ENOUGH, TOKEN_BYTES_END};
use crate::faults::ChangeKind;
use crate::schedule::outages::draw_outages;
use crate::schedule::priorities::draw_priorities;
use crate::schedule::upgrades::draw_upgrades;
use crate::schedule::values::draw_values;
use crate::schedule::{
    Action, Clocks, Fault, Kind, Limits, MEMBERS_MAX, MILLION, Profile, Random, Rates, Schedule,
    Settings, VERSION, draw_lease, wide,
};
use crate::world::{NORMAL_RATE, SECOND, Time};

const MILLISECOND: Time = 1000;
const HOUR: Time = 3600 * SECOND;

/// The length of the period during which all damage hits the same disk.
const VICTIM_TIME: Time = 20 * SECOND;

/// The operations per second of a client with watchers. The lock adds its own operations.
const COORDINATION_OPERATIONS: u64 = 12;

/// The frequency of a fault kind, from 0 (never) to 100 (the maximum).
type Intensity = u64;

/// Generates the schedule of `seed`.
pub(crate) fn generate(profile: &Profile, seed: u64, duration: Option<Time>) -> Schedule {
    let mut random = Random::new(seed, 1);
    // Membership changes, slow links, upgrades and faults in files use separate random streams, so
    // that they do not affect the rest of the schedule.
    let mut of_members = Random::new(seed, 11);
    let mut of_links = Random::new(seed, 24);
    let mut of_snapshots = Random::new(seed, 23);
    let mut of_files = Random::new(seed, 27);
    let mut of_upgrades = Random::new(seed, 57);

    let mut intensities: Vec<Intensity> = Kind::ALL
        .iter()
        .map(|kind| {
            let random = if *kind == Kind::Membership {
                &mut of_members
            } else if *kind == Kind::SlowLink {
                &mut of_links
            } else if matches!(kind, Kind::CutTransfer | Kind::RotSnapshot) {
                &mut of_snapshots
            } else if *kind == Kind::Upgrade {
                &mut of_upgrades
            } else if Kind::RotSnapshot < *kind {
                &mut of_files
            } else {
                &mut random
            };
            profile.intensity(*kind, random)
        })
        .collect();
    profile.maybe_focus(&mut intensities, &mut Random::new(seed, 31));

    let mut generator = Generator {
        intensities,
        settings: settings(profile, &mut random),
        random,
        faults: Vec::new(),
        clocks: Clocks::Any,
        first_victim: Random::new(seed, 26).index(MEMBERS_MAX),
    };
    generator.settings.duration = duration.unwrap_or(profile.duration());
    generator.faults = draw_outages(profile, &mut generator.settings, seed);
    draw_snapshots(profile, &mut generator.settings, &mut Random::new(seed, 7));

    if generator.intensity(Kind::Membership) > 0 {
        let most = of_members.between(2, 6);
        generator.settings.spares = usize::try_from(most).expect("small");
        // Some clusters grow from one member, as kubeadm's do.
        if *profile == Profile::Standard && Random::new(seed, 51).below(5) == 0 {
            generator.settings.members = 1;
        }
    }

    if generator.intensity(Kind::SlowLink) > 0 {
        // Small values would not saturate the links.
        let value_bytes = usize::try_from(of_links.magnitude(500, 8_000)).expect("small");
        generator.settings.value_bytes = generator.settings.value_bytes.max(value_bytes);
    }

    draw_sessions(&mut generator.settings, &mut Random::new(seed, 21));
    let clocks = draw_lease(profile, &mut generator.settings, &mut Random::new(seed, 22));
    generator.clocks = clocks;
    draw_limits(&mut generator.settings, &mut Random::new(seed, 28));
    draw_requests(&mut generator.settings, &mut Random::new(seed, 29));
    generator.draw_slow_work(&mut Random::new(seed, 30));
    generator.draw_checkpoint_errors(profile, &mut Random::new(seed, 32));
    if matches!(profile, Profile::Standard | Profile::Mixed | Profile::Values | Profile::OnDisk) {
        draw_clients(&mut generator.settings, &mut Random::new(seed, 52));
    }

    let rates = generator.rates();
    for kind in Kind::ALL {
        generator.faults_of(*kind);
    }
    if generator.intensity(Kind::Upgrade) > 0 {
        generator.faults.extend(draw_upgrades(&mut generator.settings, &mut of_upgrades));
    }
    if generator.intensity(Kind::Late) > 0 {
        generator.start_late(&mut Random::new(seed, 25));
    }

    let Generator { mut settings, mut faults, .. } = generator;
    faults.extend(draw_values(profile, &mut settings, &mut Random::new(seed, 72)));
    draw_priorities(profile, &mut settings, &mut Random::new(seed, 81));
    faults.sort_by_key(|fault| fault.at);
    Schedule {
        version: VERSION,
        profile: profile.name(),
        seed,
        settings,
        rates,
        recording: None,
        faults,
    }
}

/// Generates realistic settings for a cluster and its clients.
fn settings(profile: &Profile, random: &mut Random) -> Settings {
    let election_timeout = random.magnitude(300 * MILLISECOND, 1500 * MILLISECOND);
    let is_tight = random.below(4) == 0;
    // Tight flow-control limits may allow only one append per round trip. Round trips must then be
    // short, or the clients would overload the cluster.
    let slowest = if is_tight { 2 * MILLISECOND } else { election_timeout / 40 };
    let even = random.below(3) == 0;

    // In some runs, values are large enough that a log record spans several disk sectors.
    let value_bytes =
        if random.below(8) == 0 { random.between(300, 2000) } else { random.magnitude(8, 200) };
    let coordination = matches!(profile, Profile::Coordination | Profile::Jobs);

    Settings {
        members: profile.members(random),
        spares: 0,
        clients: 4,
        duration: 0,
        quiet: 0,
        election_timeout,
        heartbeat: election_timeout / random.between(4, 10),
        latency: random.magnitude(200, slowest),
        jitter: if even { 0 } else { random.magnitude(50, slowest) },
        even,
        in_order: random.below(3) == 0,
        disk: random.magnitude(50, slowest),
        death_is_noticed: random.below(4) > 0,
        operations: if coordination { COORDINATION_OPERATIONS } else { 25 },
        outstanding: usize::try_from(random.magnitude(2, 16)).expect("small"),
        request_timeout: random.magnitude(election_timeout, 8 * SECOND),
        keys: u16::try_from(random.magnitude(3, 60)).expect("small"),
        value_bytes: usize::try_from(value_bytes).expect("small"),
        // In a quarter of the runs, the flow-control limits are so tight that they are reached
        // constantly.
        append_entries: if is_tight { random.between(1, 4) } else { 4096 },
        append_bytes: if is_tight { random.magnitude(1, 600) } else { 1 << 20 },
        inflight: usize::try_from(if is_tight { random.between(1, 3) } else { 16 }).expect("small"),
        segment_bytes: random.magnitude(8 << 10, 8 << 20),
        cache_bytes: random.magnitude(1 << 9, 1 << 22),
        proposals: if is_tight { random.between(2, 20) } else { 16 << 10 },
        snapshot_bytes: 0,
        trailing_bytes: 0,
        part_bytes: 1 << 20,
        sessions: 0,
        retry: SECOND,
        sessions_max: SESSIONS_ENOUGH,
        session_replies: 1024,
        session_bytes: BYTES_ENOUGH,
        reply_bytes: 1 << 20,
        lease: 0,
        clock_drift: 0,
        clock_slowest: 0,
        clock_fastest: NORMAL_RATE,
        cut_is_noticed: false,
        coordination,
        jobs: *profile == Profile::Jobs,
        inline_bytes: None,
        quota: None,
        retention: None,
        all_requests: false,
        users: false,
        key_bytes: 0,
        one_read: false,
        shared_sessions: false,
        slow_jobs: 0,
        checkpoint_errors: 0,
        slow_writes: 0,
        histories: matches!(profile, Profile::Standard | Profile::Mixed),
        backups: matches!(profile, Profile::Standard | Profile::Backup),
        space: matches!(profile, Profile::Space),
        upgrade_delay: 0,
        priorities: Vec::new(),
        limits: Limits::STANDARD,
    }
}

/// Lowers each limit of the replica in a quarter of the runs.
fn draw_limits(settings: &mut Settings, random: &mut Random) {
    let mut draw = |first, last| (random.below(4) == 0).then(|| random.magnitude(first, last));
    let limits = &mut settings.limits;
    let value_bytes = wide(settings.value_bytes);

    limits.proposal_bytes = draw(value_bytes, 40 * value_bytes).unwrap_or(limits.proposal_bytes);
    let entries = draw(1, 8).map(|count| u32::try_from(count).expect("small"));
    limits.batch_entries = entries.unwrap_or(limits.batch_entries);
    limits.batch_bytes = draw(1, 8 * value_bytes).unwrap_or(limits.batch_bytes);
    limits.apply_bytes = draw(16, 40 * value_bytes).unwrap_or(limits.apply_bytes);
    limits.incarnations = draw(1, 8).map_or(limits.incarnations, narrow);

    settings.one_read = random.below(3) == 0;
    if random.below(8) == 0 && !settings.coordination {
        limits.idempotency_keys = random.magnitude(1, 200);
    }
}

/// Enables all options of the KV API in a third of the runs. The number of keys then ranges from a
/// part of one leaf to dozens of leaves.
fn draw_requests(settings: &mut Settings, random: &mut Random) {
    if settings.coordination || random.below(3) > 0 {
        return;
    }

    settings.all_requests = true;
    if random.below(4) == 0 {
        settings.key_bytes = narrow(random.magnitude(8, 4000));
    }

    if random.below(3) > 0 {
        let most = (400_000 / (wide(settings.key_bytes) + 100)).max(100);
        settings.keys = u16::try_from(random.magnitude(64, most)).expect("small");
    }

    let keys = u64::from(settings.keys);
    let limits = &mut settings.limits;
    let mut draw = |first, last| (random.below(3) == 0).then(|| random.magnitude(first, last));
    limits.txn_ops = draw(4, 64).map_or(limits.txn_ops, narrow);
    limits.reply_bytes = draw(100, 1000 + 50 * keys).map_or(limits.reply_bytes, narrow);
}

/// Replaces the simple clients in half of their runs: with users and alarms, or with watchers,
/// leases and locks.
fn draw_clients(settings: &mut Settings, random: &mut Random) {
    if settings.all_requests {
        return;
    }

    // Client leases would not survive slow disks, and shared idempotency keys reject most writes.
    let can_coordinate = settings.slow_writes == 0
        && settings.limits.idempotency_keys == Limits::STANDARD.idempotency_keys;

    match random.below(4) {
        0 => {
            settings.all_requests = true;
            settings.users = true;
        }
        1 if can_coordinate => {
            settings.coordination = true;
            settings.operations = COORDINATION_OPERATIONS;
        }
        _ => {}
    }
}

fn narrow(number: u64) -> usize {
    usize::try_from(number).expect("small")
}

/// Enables snapshots in most runs. Segments are then small, because compaction removes only whole
/// segments.
fn draw_snapshots(profile: &Profile, settings: &mut Settings, random: &mut Random) {
    if random.below(4) == 0 && *profile != Profile::Values {
        return;
    }

    // Files are rewritten and removed only after several checkpoints.
    let bytes_max = if *profile == Profile::Values { 32 << 10 } else { 512 << 10 };
    settings.snapshot_bytes = random.magnitude(4 << 10, bytes_max);
    settings.trailing_bytes = match random.below(3) {
        0 => 0,
        _ => random.magnitude(1, settings.snapshot_bytes),
    };

    let segment_bytes = random.magnitude(2 << 10, settings.snapshot_bytes);
    settings.segment_bytes = settings.segment_bytes.min(segment_bytes);

    // Vary the part size, but keep it well above the size of a value. Each part costs a round trip
    // and a write, so tiny parts would delay the recovery too much.
    settings.part_bytes = random.magnitude(512, 64 << 10).max(4 * wide(settings.value_bytes));
}

/// Generates the session settings. In a third of the runs the table is small enough for sessions to
/// expire. Independently, a third of the runs keep few replies.
fn draw_sessions(settings: &mut Settings, random: &mut Random) {
    settings.sessions = random.between(50, 95);
    settings.retry = random
        .magnitude((settings.request_timeout / 32).max(10 * MILLISECOND), settings.request_timeout);

    if random.below(3) == 0 {
        settings.sessions_max = random.between(2, 14);
    }
    if random.below(3) == 0 {
        settings.session_replies = random.magnitude(2, 20);
        settings.session_bytes = random.magnitude(2_000, 40_000);
    }
    if random.below(3) == 0 {
        settings.reply_bytes = random.between(8, TOKEN_BYTES_END);
    }
    settings.shared_sessions = random.below(2) == 0;
}

struct Generator {
    random: Random,
    intensities: Vec<Intensity>,
    settings: Settings,
    faults: Vec<Fault>,
    clocks: Clocks,
    /// The slot of the member whose disk is damaged first.
    first_victim: usize,
}

impl Generator {
    fn intensity(&self, kind: Kind) -> Intensity {
        self.intensities[kind.position()]
    }

    /// Lets checkpoints fail in half of the runs that are about disk errors or value files.
    fn draw_checkpoint_errors(&mut self, profile: &Profile, random: &mut Random) {
        let is_relevant = self.intensity(Kind::SyncError) > 0 || *profile == Profile::Values;
        if is_relevant && random.below(2) == 0 {
            self.settings.checkpoint_errors = random.magnitude(2, 30);
        }
    }

    /// Slows down the snapshot jobs and the healed disks in some of the runs with such faults.
    fn draw_slow_work(&mut self, random: &mut Random) {
        let has_snapshot_faults =
            self.intensity(Kind::CutTransfer) + self.intensity(Kind::Snapshot);
        if has_snapshot_faults > 0 && random.below(2) == 0 {
            self.settings.slow_jobs = random.magnitude(5, 100);
        }

        // With tight limits or large values, each slow write would store only a few entries.
        let is_tight = self.settings.inflight < 16 || 2000 < self.settings.value_bytes;
        if self.intensity(Kind::SlowDisk) > 0 && !is_tight && random.below(2) == 0 {
            let Settings { election_timeout: timeout, slow_writes, limits, .. } =
                &mut self.settings;
            *slow_writes = random.magnitude(*timeout / 4, 4 * *timeout);
            limits.batch_entries = Limits::STANDARD.batch_entries;
            limits.batch_bytes = Limits::STANDARD.batch_bytes;
        }
    }

    fn rates(&mut self) -> Rates {
        let rate = |kind, at_most: u32| {
            let share = u32::try_from(self.intensity(kind)).expect("at most 100");
            at_most / 100 * share
        };
        let rates = Rates {
            loss: rate(Kind::Loss, MILLION / 10 * 3),
            duplicate: rate(Kind::Duplicate, MILLION / 2),
            replay: rate(Kind::Replay, MILLION / 5),
            damage: rate(Kind::Damage, MILLION / 50),
            delay: rate(Kind::Jitter, MILLION / 20),
        };

        if self.intensity(Kind::Jitter) > 0 {
            self.settings.jitter += self.settings.latency * self.intensity(Kind::Jitter) / 10;
            self.settings.in_order = false;
            self.settings.even = false;
        }

        rates
    }

    /// Returns the member whose disk is damaged at time `at`. A single fault often misses the live
    /// data, so all faults within `VICTIM_TIME` hit the same member.
    fn victim(&self, at: Time) -> usize {
        let turn = usize::try_from(at / VICTIM_TIME).expect("runs are short");
        1 + (self.first_victim + turn) % self.settings.members
    }

    /// Generates all faults of a kind.
    fn faults_of(&mut self, kind: Kind) {
        let intensity = self.intensity(kind);
        let Some(mean) = mean_interval(kind) else { return };
        if intensity == 0 {
            return;
        }

        // Each kind has its own stream, so that it does not affect the other kinds.
        let mut random = Random::new(self.random.next(), 2);
        let mut at = random.exponential(mean * 100 / intensity);
        while at < self.settings.duration {
            self.fault(kind, at, &mut random);
            at += random.exponential(mean * 100 / intensity).max(1);
        }

        if kind == Kind::Wipe && random.below(2) == 0 {
            // Also wipe disks before and during the founding.
            for _ in 0..random.between(1, 6) {
                let at = random.magnitude(1000, 4 * self.settings.election_timeout);
                self.fault(kind, at.min(self.settings.duration - 1), &mut random);
            }
        }

        if kind == Kind::SlowDisk && random.below(2) == 0 {
            self.slow_for_long(&mut random);
        }

        if kind == Kind::DiskFull && random.below(2) == 0 {
            // Also fill all disks near the end, so that they are still full when the healing
            // begins.
            let before = random.magnitude(1, self.settings.election_timeout * 4);
            let at = self.settings.duration.saturating_sub(before);
            self.fill_all(at, before + 1, &mut random);
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of fault")]
    fn fault(&mut self, kind: Kind, at: Time, random: &mut Random) {
        let election = self.settings.election_timeout;
        let member =
            if kind.is_damage() { self.victim(at) } else { 1 + random.index(self.settings.all()) };
        let lasting = random.magnitude(election / 4, 20 * election);
        let salt = u32::try_from(random.below(1 << 32)).expect("32 bits");

        let action = match kind {
            Kind::Loss
            | Kind::Duplicate
            | Kind::Replay
            | Kind::Jitter
            | Kind::Damage
            | Kind::Late
            | Kind::Upgrade => return,
            Kind::Clog => {
                let (from, to) = self.pair(random);
                Action::Clog { from, to, lasting }
            }
            Kind::SlowLink => {
                self.slow_links(at, 4 * lasting, random);
                return;
            }
            Kind::Partition => Action::Cut { links: self.partition(random), lasting },
            Kind::OneWay => Action::Cut { links: self.one_way(random), lasting },
            Kind::Partial => Action::Cut { links: self.partial(random), lasting },
            Kind::Reset => {
                let (from, to) = self.pair(random);
                Action::Reset { from, to }
            }
            Kind::Crash => {
                let steps = u32::try_from(random.magnitude(1, 64)).expect("small") - 1;
                Action::Crash { member, steps, down: random.magnitude(1000, 8 * election), salt }
            }
            Kind::CrashAll => Action::CrashAll { down: random.magnitude(1000, 4 * election), salt },
            Kind::CrashLoop => {
                for _ in 1..random.between(3, 10) {
                    let after = random.below(6 * election);
                    let steps = u32::try_from(random.below(16)).expect("small");
                    let down = random.magnitude(1000, election);
                    let salt = salt.wrapping_add(steps);
                    let action = Action::Crash { member, steps, down, salt };
                    self.faults.push(Fault { at: at + after, action });
                }
                return;
            }
            Kind::CrashElected => Action::CrashElected {
                times: u32::try_from(random.between(2, 8)).expect("small"),
                steps: u32::try_from(random.magnitude(1, 100)).expect("small"),
                down: random.magnitude(1000, 3 * election),
                salt,
            },
            Kind::CrashVoters => {
                let down = random.magnitude(1000, election);
                Action::CrashVoters {
                    down,
                    lasting: random.magnitude(election, 6 * election),
                    salt,
                }
            }
            Kind::CutLeader => {
                let (inbound, outbound) =
                    [(true, true), (true, true), (true, false), (false, true)][random.index(4)];
                let stopped = random.below(2) == 0;
                let late = inbound && random.below(2) == 0;
                Action::CutLeader { inbound, outbound, late, stopped, lasting }
            }
            Kind::CutTransfer | Kind::RotSnapshot | Kind::Snapshot | Kind::CrashInstalling
                if self.settings.snapshot_bytes == 0 =>
            {
                return;
            }
            Kind::Snapshot => Action::Snapshot { member },
            Kind::CrashInstalling => {
                let down = random.magnitude(1000, 2 * election);
                Action::CrashInstalling { down, lasting: 10 * SECOND + lasting }
            }
            Kind::CrashStarting => {
                Action::CrashStarting { member, down: random.magnitude(1000, election), salt }
            }
            Kind::LoseFile => {
                Action::LoseFile { member, down: random.magnitude(1000, 2 * election), salt }
            }
            Kind::CutTransfer => {
                self.compact_some(at, 2 * election, random);
                Action::CutTransfer {
                    member,
                    times: u32::try_from(random.between(1, 5)).expect("small"),
                    down: random.magnitude(1000, 4 * election),
                    lasting: 4 * election + lasting,
                }
            }
            Kind::RotSnapshot => {
                Action::RotSnapshot { member, down: random.magnitude(1000, election), salt }
            }
            Kind::Restart => Action::Restart { member, down: random.magnitude(1000, 2 * election) },
            Kind::Transfer => {
                let lasting = if random.below(2) == 0 { 0 } else { election + lasting / 4 };
                Action::Transfer { to: random.index(self.settings.all() + 1), lasting }
            }
            Kind::Pause => Action::Pause { member, lasting },
            Kind::SyncError => Action::SyncError { member, salt },
            Kind::DiskFull if random.below(4) == 0 => {
                self.fill_all(at, lasting, random);
                return;
            }
            Kind::DiskFull => {
                self.then_crash(member, at, lasting, random);
                Action::DiskFull { member, left: random.magnitude(1, 100_000), lasting }
            }
            Kind::SlowDisk => {
                Action::SlowDisk { member, factor: random.magnitude(2, 200), lasting }
            }
            Kind::StalledDisk => Action::SlowDisk { member, factor: 0, lasting },
            Kind::ClockJump => Action::ClockJump { member, by: self.clocks.jump(random) },
            Kind::ClockDrift => {
                let rate = self.clocks.rate(random);
                Action::ClockRate { member, rate, lasting: lasting * 4 }
            }
            Kind::ClockStop if self.clocks != Clocks::Any => return,
            Kind::ClockStop => Action::ClockRate { member, rate: 0, lasting },
            Kind::Membership => self.change(random),
            Kind::Wipe => Action::Wipe { member, down: random.magnitude(1000, 8 * election) },
            Kind::OldCopy => Action::OldCopy { member, lasting, salt },
            Kind::Rot => Action::Rot { member, salt },
            Kind::Unreadable => Action::Unreadable { member, salt },
            Kind::Misdirect => Action::Misdirect { member, salt },
            Kind::LostWrite => Action::LostWrite { member, salt },
        };

        if kind.is_damage() {
            self.then_crash(member, at, 10 * SECOND, random);
        }
        self.faults.push(Fault { at, action });
    }

    /// Generates a membership change. In runs with crashes, the leader may crash soon after it
    /// accepts the change.
    fn change(&self, random: &mut Random) -> Action {
        let election = self.settings.election_timeout;
        let has_crashes = self.intensity(Kind::Crash) + self.intensity(Kind::CrashElected) > 0;
        let has_crash = has_crashes && random.below(3) == 0;

        Action::Change {
            change: ChangeKind::draw(random),
            of_any: random.below(4) == 0,
            lasting: random.magnitude(election / 2, 16 * election),
            down: if has_crash { random.magnitude(1000, 4 * election) } else { 0 },
            salt: u32::try_from(random.below(1 << 32)).expect("32 bits"),
        }
    }

    /// Slows down all links, or the links of one member.
    fn slow_links(&mut self, at: Time, lasting: Time, random: &mut Random) {
        let slowest = random.magnitude(20_000, 1_000_000);
        let only = if random.below(3) == 0 { Some(self.pair(random).0) } else { None };
        let is_slow = |from, to| only.is_none_or(|only| only == from || only == to);

        for (from, to) in self.links(is_slow) {
            let bandwidth = slowest + random.below(slowest);
            self.faults
                .push(Fault { at, action: Action::SlowLink { from, to, bandwidth, lasting } });
        }
    }

    /// Delays the start of some founders. If the delay is hours long, clients and other faults are
    /// postponed until shortly before it ends.
    fn start_late(&mut self, random: &mut Random) {
        let is_quiet = random.below(8) == 0;
        let down = if is_quiet {
            random.between(HOUR, 2 * HOUR)
        } else {
            random.magnitude(10 * MILLISECOND, 20 * SECOND)
        };

        if is_quiet {
            self.settings.quiet = down - random.below(10 * SECOND);
            self.settings.duration += self.settings.quiet;
            self.faults.iter_mut().for_each(|fault| fault.at += self.settings.quiet);
        }

        for _ in 0..random.between(1, 3) {
            let member = 1 + random.index(self.settings.members);
            self.faults.push(Fault { at: 0, action: Action::Late { member, down } });
        }
    }

    /// Slows down one disk until the healing, so that a write lasts about an election timeout.
    fn slow_for_long(&mut self, random: &mut Random) {
        let Settings { duration, election_timeout, disk, .. } = self.settings;
        let at = random.below(duration / 4 + 1);
        let factor = (random.magnitude(election_timeout / 4, election_timeout * 4) / disk).max(2);
        let member = 1 + random.index(self.settings.members);

        let action = Action::SlowDisk { member, factor, lasting: duration - at };
        self.faults.push(Fault { at, action });
    }

    /// May request two snapshots at each of several members, so that their logs begin later than
    /// the other logs.
    fn compact_some(&mut self, at: Time, within: Time, random: &mut Random) {
        let share = random.below(4);
        for member in (1..=self.settings.all()).filter(|_| random.below(4) < share) {
            for at in [at + within / 2, at + within] {
                self.faults.push(Fault { at, action: Action::Snapshot { member } });
            }
        }
    }

    /// Fills all disks at the same time.
    fn fill_all(&mut self, at: Time, lasting: Time, random: &mut Random) {
        for member in 1..=self.settings.all() {
            let action = Action::DiskFull { member, left: random.magnitude(1, 10_000), lasting };
            self.faults.push(Fault { at, action });
        }
    }

    /// Usually schedules a crash after a disk fault, because many disk faults show only at the next
    /// start.
    fn then_crash(&mut self, member: usize, at: Time, within: Time, random: &mut Random) {
        if random.below(3) == 0 {
            return;
        }

        let at = at + random.magnitude(1000, within);
        let salt = u32::try_from(random.below(1 << 32)).expect("32 bits");
        let action = Action::Crash { member, steps: 0, down: random.magnitude(1000, SECOND), salt };
        self.faults.push(Fault { at, action });
    }

    fn pair(&self, random: &mut Random) -> (usize, usize) {
        let members = self.settings.all();
        let from = 1 + random.index(members);
        let to = 1 + random.index(members);
        (from, to)
    }

    /// Returns all links that satisfy `is_cut`.
    fn links(&self, is_cut: impl Fn(usize, usize) -> bool) -> Vec<(usize, usize)> {
        let members = self.settings.all();
        let pairs = (1..=members).flat_map(|from| (1..=members).map(move |to| (from, to)));
        pairs.filter(|&(from, to)| from != to && is_cut(from, to)).collect()
    }

    fn partition(&self, random: &mut Random) -> Vec<(usize, usize)> {
        let members = self.settings.all();
        let first = random.index(members);
        let position = move |member: usize| (member - 1 + first) % members;

        match random.below(4) {
            // Isolate one member.
            0 => self.links(|from, to| (position(from) == 0) != (position(to) == 0)),
            // Separate a group of any size from the rest.
            1 => {
                let size = 1 + random.index(members);
                self.links(|from, to| (position(from) < size) != (position(to) < size))
            }
            // Connect only neighbours, so that each member reaches a different majority.
            2 => {
                let reach = members / 4 + 1;
                self.links(|from, to| {
                    let apart = (position(from) + members - position(to)) % members;
                    apart.min(members - apart) > reach
                })
            }
            // Form two groups with one member as a bridge.
            _ => self.links(|from, to| {
                let from = position(from);
                let to = position(to);
                from != 0 && to != 0 && (from <= members / 2) != (to <= members / 2)
            }),
        }
    }

    fn one_way(&self, random: &mut Random) -> Vec<(usize, usize)> {
        let members = self.settings.all();
        let first = random.index(members);
        let size = 1 + random.index(members);
        let is_in = move |member: usize| (member - 1 + first) % members < size;
        self.links(|from, to| is_in(from) && !is_in(to))
    }

    fn partial(&self, random: &mut Random) -> Vec<(usize, usize)> {
        let share = u32::try_from(random.between(1, 7)).expect("small") * (MILLION / 10);
        let all = self.links(|_, _| true);
        all.into_iter().filter(|_| random.chance(share)).collect()
    }
}

/// Returns the mean time between faults of a kind at full intensity. Returns `None` for message
/// faults, late starts and upgrades.
const fn mean_interval(kind: Kind) -> Option<Time> {
    let seconds = match kind {
        Kind::Loss
        | Kind::Duplicate
        | Kind::Replay
        | Kind::Jitter
        | Kind::Damage
        | Kind::Late
        | Kind::Upgrade => {
            return None;
        }
        Kind::Reset => 2,
        Kind::Membership => 3,
        Kind::Crash | Kind::Clog | Kind::Partial | Kind::Pause => 8,
        Kind::CutLeader => 10,
        Kind::Partition
        | Kind::OneWay
        | Kind::SlowLink
        | Kind::SlowDisk
        | Kind::ClockDrift
        | Kind::ClockStop => 12,
        Kind::CrashElected | Kind::CrashVoters | Kind::Transfer | Kind::CutTransfer => 15,
        Kind::ClockJump | Kind::Restart | Kind::StalledDisk | Kind::SyncError | Kind::Wipe => 20,
        Kind::RotSnapshot | Kind::CrashStarting | Kind::OldCopy => 20,
        Kind::Snapshot => 4,
        Kind::CrashInstalling | Kind::LoseFile => 10,
        Kind::CrashAll | Kind::CrashLoop | Kind::DiskFull => 40,
        Kind::Rot | Kind::Unreadable | Kind::Misdirect | Kind::LostWrite => 20,
    };

    Some(seconds * SECOND)
}
