//! The saved logs and data directories of each release, which every later build must reproduce.
//!
//! `tests/releases/RELEASE` has these files. Never change them after the release:
//! - `log-N`: one command on each line, with the hashes of its results.
//! - `data`: a data directory with checkpoints and a log, and `data-digest`, its state.
//! - `values` and `values-digest`: the same with value files.
//! - `written`: the hashes of the files that the release writes for a fixed content.
//!
//! To save a new release, run these tests with `QUORATE_SAVE_RELEASE=1`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use quorate_log::{BlockBuilder, EntryKind, Identity, Log, MemDisk, Options};
use quorate_proto::entry::{LeasedTxn, NewLease};
use quorate_proto::etcdserverpb::request_op::Request as Step;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_proto::lessor::{ExpiredLease, Expiry, LeaseCheckpoint};
use quorate_raft::{Config, EntryId, HardState, Index, Instant, Membership, NodeId, Term};
use quorate_replica::sessions::{ClientId, RequestHeader, SavedReply};
use quorate_replica::{
    CheckPolicy, Members, RawStateMachine, Release, Replica, ReplyMode, Setup, SnapshotPolicy,
    UpgradePolicy, Version, WriteSnapshot, bootstrap,
};
use quorate_state::{Response as Applied, Saved};

use super::*;
use crate::{Profile, Schedule};

const LOGS: u64 = 4;
const COMMANDS: usize = 400;
const COMMAND_BYTES_MAX: usize = 300;
/// The number of commands between two hashes of the snapshot and the checkpoint.
const CHECKPOINT_INTERVAL: u64 = 50;
/// The number of requests between two groups of leases with deadlines.
const DEADLINE_INTERVAL: u64 = 60;

const IDENTITY: Identity = Identity { cluster: 1, member: 1, directory: 7 };
const LOG: Options =
    Options { segment_bytes: 4096, cache_bytes: 4096, ahead_bytes: 4096, reserve_bytes: 512 };
const ADVICE: &str = "this build differs from the release; make the change depend on the cluster \
                      version ('Change a format' in CONTRIBUTING.md)";

#[test]
fn each_release_is_reproduced() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    let current = root.join(Version { release: Release::CURRENT, machine: 0 }.to_string());
    if !current.exists() {
        let text = "the current release is not saved; run this test with QUORATE_SAVE_RELEASE=1";
        assert!(env::var_os("QUORATE_SAVE_RELEASE").is_some(), "{text}");
        save(&current, Release::CURRENT);
    }

    for folder in files(&root) {
        let (major, minor) = name(&folder).split_once('.').unwrap();
        check(&folder, Release { major: major.parse().unwrap(), minor: minor.parse().unwrap() });
    }
}

fn check(folder: &Path, release: Release) {
    let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap();

    for number in 0..LOGS {
        let saved = read(&format!("log-{number}"));
        let mut run = Run::new(release);
        for (line, body) in saved.lines().zip(commands(&saved)) {
            let entry = Entry::decode(&body).unwrap();
            assert_eq!(entry.encode(), body, "{entry:?}: {ADVICE}");
            assert_eq!(run.apply(body).0, line, "{entry:?} in log-{number}: {ADVICE}");
        }
    }

    assert_eq!(written(&commands(&read("log-0")), release), read("written"), "{ADVICE}");

    check_directory(&folder.join("data"), release, &read("data-digest"));
    check_directory(&folder.join("values"), release, &read("values-digest"));
}

/// Starts a member on a saved data directory, and compares its state.
fn check_directory(directory: &Path, release: Release, digest: &str) {
    let disk = MemDisk::unrecorded();
    for file in files(directory) {
        disk.set_content(name(&file), fs::read(&file).unwrap());
    }
    assert_eq!(serve(&disk, release, &[]), digest, "{ADVICE}");
}

fn save(folder: &Path, release: Release) {
    let logs = Vec::from_iter((0..LOGS).map(|number| generate(number, release)));
    let bodies = commands(&logs[0]);
    let data_digest = save_directory(&folder.join("data"), release, &bodies, "delta-");
    let values_digest = save_directory(&folder.join("values"), release, &large_puts(), "values-");

    let write = |name: &str, content: &[u8]| fs::write(folder.join(name), content).unwrap();
    for (number, log) in logs.iter().enumerate() {
        write(&format!("log-{number}"), log.as_bytes());
    }
    write("data-digest", data_digest.as_bytes());
    write("values-digest", values_digest.as_bytes());
    write("written", written(&bodies, release).as_bytes());
}

/// Saves the data directory of a member that has applied `bodies`, and returns its state. The
/// directory must have a file whose name begins with `prefix`.
fn save_directory(directory: &Path, release: Release, bodies: &[Bytes], prefix: &str) -> String {
    let disk = MemDisk::unrecorded();
    let digest = serve(&disk, release, bodies);
    assert!(disk.files().iter().any(|(name, _)| name.starts_with(prefix)), "{:?}", disk.files());

    fs::create_dir_all(directory).unwrap();
    for (name, _) in disk.files() {
        fs::write(directory.join(&name), disk.content(&name).unwrap()).unwrap();
    }
    digest
}

/// Returns puts that overwrite a few keys. Their sizes lie on both sides of the size above which a
/// value goes to a file, and each checkpoint receives several blocks of values.
fn large_puts() -> Vec<Bytes> {
    let put = |number: usize| {
        let key = format!("key/{}", number % 40).into();
        let value = format!("{number:04}").repeat(110 + number % 100).into();
        Entry::new(PutRequest { key, value, ..PutRequest::default() }).encode()
    };
    (0..160).map(put).collect()
}

/// A state machine at the cluster version of a release.
struct Run {
    state: ServerState,
    index: u64,
    /// The revision of each chain in the last checkpoint.
    stored: Vec<u64>,
}

impl Run {
    fn new(release: Release) -> Self {
        let mut state = ServerState::default();
        state.set_version(Version { release, machine: 0 });
        Self { state, index: 0, stored: Vec::new() }
    }

    /// Applies a command. Returns its line of the log, and its reply.
    fn apply(&mut self, body: Bytes) -> (String, Reply) {
        self.index += 1;
        let mut line = body.iter().fold(String::new(), |line, byte| format!("{line}{byte:02x}"));

        let index = Index::new(self.index);
        let term = Term::new(1);
        let mut replies = Vec::new();
        let command = quorate_replica::Command {
            index,
            term,
            incarnation: 1,
            body,
            reply_mode: ReplyMode::Reply,
        };
        self.state.apply(&[command], &mut replies);

        let reply = replies.remove(0);
        let mut saved = Vec::new();
        if !matches!(reply, Err(Error::Session(_))) {
            Saved(reply.clone()).save(&mut saved);
        }
        write!(line, " reply={} digest={:x}", hash(&saved), self.state.digest()).unwrap();

        if self.index.is_multiple_of(CHECKPOINT_INTERVAL) {
            let snapshot = self.state.snapshot();
            let checkpoint = self.state.checkpoint(&self.stored);
            let [snapshot, head] = [snapshot, checkpoint.head].map(|it| hash(&bytes_of(it)));
            write!(line, " snapshot={snapshot} head={head}").unwrap();

            self.stored.resize(checkpoint.chains.len(), 0);
            for (history, stored) in checkpoint.chains.into_iter().zip(&mut self.stored) {
                let Some(history) = history else { continue };
                let mut delta = Vec::new();
                let after = if history.can_continue { *stored } else { 0 };
                if after < history.revision {
                    (history.encode)(Vec::new(), after).unwrap().read_to_end(&mut delta).unwrap();
                }

                *stored = history.revision;
                write!(line, " delta={}", hash(&delta)).unwrap();
            }
        }

        (line, reply)
    }
}

/// Returns a log of the simulator's commands, with sessions, retries, expiries and deadlines.
fn generate(number: u64, release: Release) -> String {
    let mut settings = Schedule::generate(&Profile::Standard, number, None).settings;
    settings.all_requests = true;
    settings.users = number < 2;
    settings.coordination = false;

    let mut workload = ServerWorkload::default();
    let mut random = Random::new(number, 0);
    workload.prepare(&settings, number);
    workload.topics_share = Some(25);

    let mut run = Run::new(release);
    let mut lines = Vec::new();
    for operation in 1_u64.. {
        if COMMANDS <= lines.len() {
            break;
        }

        if operation.is_multiple_of(DEADLINE_INTERVAL) {
            lines.extend(deadlines(&mut run, operation, &mut random));
        }

        let settings = &settings;
        let turn =
            Turn { random: &mut random, client: 0, operation, settings, version: 0, release };
        let request = workload.next(turn);
        let response = match &request {
            Request::Command(command) => {
                let mut entry = Entry::decode(&command.clone().into()).unwrap();
                // The clocks of the proposers differ by a few seconds.
                let time = 1_800_000_000 + operation / 4 + operation % 3;
                entry.time = Some(time);
                entry.set_topics_time(|| Duration::from_secs(time));

                let key = RequestHeader::of_key(ClientId::new(operation.into()));
                let next = RequestHeader { client: ClientId::new(0), sequence: operation, ..key };
                entry.session = [Some(key), Some(next), None, None][random.index(4)];

                if COMMAND_BYTES_MAX < entry.encode().len() {
                    continue;
                }

                let (line, reply) = run.apply(entry.encode());
                lines.push(line);
                if let Ok(Applied::LeaseGrant(granted)) = &reply {
                    let generation = run.state.store().state_hash();
                    lines.push(run.apply(expiry(granted.id, generation, &mut random).encode()).0);
                } else if entry.session.is_some() && random.below(4) == 0 {
                    lines.push(run.apply(entry.encode()).0);
                }
                Response::Reply(reply)
            }
            Request::Query(query) | Request::LocalQuery(query) => {
                let machine = CheckedState::of(run.state);
                let answer = workload.query(&machine, query);
                run.state = machine.state;
                Response::Answer(answer)
            }
        };

        let outcome = Outcome::Returned { at: operation, response };
        let index = Some(run.index);
        workload.on_response(&Operation { client: 0, invoked: operation, request, outcome, index });
    }

    lines.join("\n") + "\n"
}

/// Grants two leases with deadlines, and may renew, shorten or end the second. Returns the lines.
fn deadlines(run: &mut Run, number: u64, random: &mut Random) -> Vec<String> {
    let ttl = 300;
    let lease_start_ms = Some(1_800_000_000_000 + number);
    let mut apply =
        |entry: Entry| run.apply(Entry { principal: Principal::System, ..entry }.encode());

    let put = PutRequest { key: format!("code/{number}").into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Step::RequestPut(put)) }];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let leased = LeasedTxn { ttl, txn, random: random.next() };
    let (first, _) = apply(Entry { lease_start_ms, ..Entry::new(leased) });

    let grant = NewLease { ttl, random: random.next() };
    let (second, reply) = apply(Entry { lease_start_ms, ..Entry::new(grant) });
    let Ok(Applied::LeaseGrant(granted)) = reply else { return vec![first, second] };

    let id = granted.id;
    let generation = run.state.store().state_hash();
    let checkpoints = vec![LeaseCheckpoint { id, generation, remaining: ttl }];
    let renewal = Entry::new(Expiry { term: 1, leases: Vec::new(), checkpoints });
    let entry = if random.below(2) == 0 { renewal } else { expiry(id, generation, random) };

    let (third, _) = run.apply(Entry { principal: Principal::System, ..entry }.encode());
    vec![first, second, third]
}

/// Returns an entry that ends a lease, or records its remaining time.
fn expiry(id: i64, generation: u64, random: &mut Random) -> Entry {
    let mut expiry = Expiry { term: 1, ..Expiry::default() };
    match random.below(4) {
        0 => expiry.leases.push(ExpiredLease { id, generation }),
        _ => expiry.checkpoints.push(LeaseCheckpoint { id, generation, remaining: 1 }),
    }
    Entry { principal: Principal::System, ..Entry::new(expiry) }
}

fn members(release: Release) -> Members {
    let membership = Membership::of_voters([IDENTITY.node()]);
    let contexts = [(IDENTITY.node(), Bytes::from("context"))].into();
    let version = Version { release, machine: 0 };
    let removed = vec![NodeId::new(2)];
    Members { contexts, removed, version, ..membership.into() }
}

/// Runs the only member of a cluster, and proposes `bodies`. Returns a description of its state.
fn serve(disk: &MemDisk, release: Release, bodies: &[Bytes]) -> String {
    let second = Duration::from_secs(1);
    let setup = Setup {
        identity: IDENTITY,
        raft: Config {
            id: IDENTITY.node(),
            election_timeout_min: second,
            election_timeout_max: 2 * second,
            heartbeat_interval: second / 10,
            append_bytes_max: 1 << 20,
            append_entries_max: 1024,
            linger: Duration::ZERO,
            inflight_appends_max: 4,
            inflight_bytes_max: 1 << 20,
            lease: None,
            seed: 1,
        },
        log: LOG,
        snapshots: SnapshotPolicy { trailing_bytes: 0, ..SnapshotPolicy::default() },
        checks: CheckPolicy::default(),
        upgrades: UpgradePolicy { delay: None, release },
        leader_priority: 0,
        founders: Membership::of_voters([NodeId::new(1)]).into(),
        bootstrap: Members::default(),
        force_new_cluster: false,
        incarnation: bodies.len() as u64 + 1,
        proposals_max: 1024,
        proposal_bytes_max: 1 << 20,
        authenticates_peers: true,
        limits: quorate_replica::Limits::default(),
    };

    let state = ServerState::default();
    let mut now = Instant::default();
    let (mut replica, notices) = Replica::open(setup, disk.clone(), state, now).unwrap();
    assert!(!notices.iter().any(|it| it.to_string().contains("unusable")), "{notices:?}");

    // The first round elects the member, and the last one leaves entries after the checkpoint.
    for (round, batch) in [&[][..]].into_iter().chain(bodies.chunks(70)).enumerate() {
        now = now.after(10 * second);
        replica.timeout(now);
        if !batch.is_empty() {
            (1 < round).then(|| replica.take_snapshot());
            settle(&mut replica, now);
            replica.enqueue(now, batch.to_vec()).unwrap();
        }
        settle(&mut replica, now);
    }

    let state = replica.machine().unwrap();
    let digest = state.digest();
    let snapshot = hash(&bytes_of(state.snapshot()));
    format!("version={} digest={digest:x} snapshot={snapshot}\n", replica.cluster_version())
}

fn settle(replica: &mut Replica<MemDisk, ServerState>, now: Instant) {
    loop {
        let effects = replica.poll_blocking(now).unwrap();
        if !effects.more && effects.job.is_none() && effects.checkpoint_jobs.is_empty() {
            return;
        }

        effects.job.into_iter().for_each(|job| replica.synced(now, job.run().unwrap()));
        effects.checkpoint_jobs.into_iter().for_each(|job| replica.checkpoint_done(now, job.run()));
    }
}

/// Writes a snapshot and a log with a fixed content. Returns the hash of each file.
fn written(bodies: &[Bytes], release: Release) -> String {
    let disk = MemDisk::unrecorded();
    let term = Term::new(1);
    let mut run = Run::new(release);
    bodies.iter().for_each(|body| drop(run.apply(body.clone())));

    let last = EntryId::new(term, Index::new(run.index));
    let state = run.state.snapshot();
    bootstrap(&disk, IDENTITY, LOG, members(release), last, state).unwrap();

    let mut builder = BlockBuilder::new();
    builder.push(EntryKind::NoOp, 0, 0, &[]);
    builder.push(EntryKind::Membership, 0, 0, &members(release).encode());
    builder.push(EntryKind::Command, 5, 1, &bodies[0]);

    let (mut log, _) = Log::open(disk.clone(), IDENTITY, LOG).unwrap();
    let hard_state = HardState { term, voted_for: Some(IDENTITY.node()) };
    log.append(Some(hard_state), [&builder.finish(last.index.next(), term)]);
    let synced = log.begin_sync().unwrap().run().unwrap();
    log.finish_sync(synced);
    log.close().unwrap();

    let line = |(name, _): (String, _)| {
        let mut content = disk.content(&name).unwrap();
        // The size of the preallocated space is not part of the format.
        while content.pop_if(|byte| *byte == 0).is_some() {}
        format!("{name} {}\n", hash(&content))
    };
    disk.files().into_iter().map(line).collect()
}

fn commands(log: &str) -> Vec<Bytes> {
    let byte = |digits| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap();
    let bodies = log.lines().map(|line| line.split(' ').next().unwrap());
    bodies.map(|hex| hex.as_bytes().chunks(2).map(byte).collect()).collect()
}

fn bytes_of(write: WriteSnapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes).unwrap();
    bytes
}

fn hash(bytes: &[u8]) -> String {
    format!("{:x}", quorate_codec::fnv1a(bytes.iter().copied()))
}

fn files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path())
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}
