//! A run depends only on its schedule. Repetition, serialization, threads and tracing do not change
//! it.
//!
//! Debug and release builds must also agree. A test cannot compare two builds, and recorded hashes
//! would change with the code. Compare the builds by hand:
//!
//! ```text
//! run="run --seed 1 --seconds 20 --trace"
//! cargo run -p quorate-sim -- $run a.txt && cargo sim $run b.txt && cmp a.txt b.txt
//! ```

use std::collections::BTreeSet;
use std::io;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::thread;

use quorate_sim::{
    Action, Fault, Outcome, Profile, Schedule, ScheduleError, Script, divergence, record,
    run_traced,
};

use crate::SECOND;

/// The number of events between recorded hashes.
const EVERY: u64 = 100;

/// Returns sample schedules of several profiles.
fn schedules() -> impl Iterator<Item = Schedule> {
    let profiles = [
        "calm",
        "standard",
        "mixed",
        "storm",
        "crash",
        "replay",
        "membership",
        "wipe",
        "coordination",
        "backup",
        "jobs",
        "space",
    ];
    profiles.into_iter().zip(1..).flat_map(|(name, number)| {
        let profile = Profile::from_str(name).expect("a profile");
        [number, 0x8000_0000_0000_0000 + number]
            .map(|seed| Schedule::generate(&profile, seed, Some(3 * SECOND)))
    })
}

/// Returns the comparable parts of an outcome.
fn fingerprint(outcome: &Outcome) -> impl PartialEq + std::fmt::Debug + use<> {
    let Outcome { failure, hash, events, simulated, operations, marks, trace_error, hashes } =
        outcome;
    assert!(trace_error.is_none(), "{trace_error:?}");
    (failure.clone(), *hash, *events, *simulated, *operations, marks.clone(), hashes.clone())
}

#[test]
fn a_schedule_depends_only_on_its_seed() {
    assert_eq!(Vec::from_iter(schedules()), Vec::from_iter(schedules()));
}

/// A shared buffer for trace lines.
#[derive(Clone, Debug, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("the lock is not poisoned").extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_same_schedule_gives_the_same_run() {
    let mut hashes = BTreeSet::new();
    for schedule in schedules() {
        let name = format!("{}, seed {}", schedule.profile, schedule.seed);
        let first = run_traced(&schedule, None, EVERY);
        assert!(first.events > EVERY && !first.hashes.is_empty(), "{name}: nothing happened");
        assert!(hashes.insert(first.hash), "{name}: another schedule has the same run");

        let read = Schedule::parse(&schedule.to_text()).expect("the schedule parses");
        assert_eq!(schedule, read);

        // The second run has the parsed schedule, a new thread and a trace.
        let lines = Lines::default();
        let writer = lines.clone();
        let second = thread::spawn(move || run_traced(&read, Some(Box::new(writer)), EVERY));
        assert_eq!(fingerprint(&first), fingerprint(&second.join().expect("it runs")), "{name}");

        let written = lines.0.lock().expect("the lock is not poisoned");
        let count = written.split_inclusive(|byte| *byte == b'\n').count();
        assert_eq!(u64::try_from(count), Ok(first.events), "{name}: a line for each event");
    }
}

#[test]
fn a_recording_recognises_its_run_and_no_other() {
    let script = Script::parse("settings.duration = 3_000_000").expect("the script is valid");
    let schedule = script.schedule(1);
    let (recorded, outcome) = record(&schedule);
    let recording = recorded.recording.clone().expect("it was recorded");
    assert_eq!(recording.events, outcome.events);
    let read = Schedule::parse(&recorded.to_text()).expect("it can be read");
    assert_eq!(read, recorded);
    let again = run_traced(&read, None, recording.every);
    assert_eq!(divergence(&recording, &again.hashes, again.events), None);

    // Add a fault in the middle. The divergence must be reported there.
    let mut other = schedule.clone();
    let half = 3 * SECOND / 2;
    other.faults.push(Fault { at: half, action: Action::Reset { from: 1, to: 2 } });
    let other = run_traced(&other, None, recording.every);
    let (from, to) = divergence(&recording, &other.hashes, other.events).expect("the runs differ");
    let middle = again.hashes.iter().zip(&other.hashes).position(|(one, other)| one != other);
    let middle = u64::try_from(middle.expect("the runs diverge")).expect("small");
    assert_eq!((from, to), (middle * recording.every + 1, (middle + 1) * recording.every));
    assert!(from > 1, "the first half is the same");
}

fn text() -> String {
    Schedule::generate(&Profile::Storm, 3, Some(SECOND)).to_text()
}

/// Returns the text of a schedule with `before` replaced by `after`.
fn with(before: &str, after: &str) -> String {
    let text = text();
    assert!(text.contains(before), "{before} is not in {text}");
    text.replacen(before, after, 1)
}

#[test]
fn an_unsupported_version_is_rejected() {
    for found in [0, 1, -1, i64::MAX] {
        // The version error is reported even if the rest of the file is missing.
        for text in
            [with("version = 12", &format!("version = {found}")), format!("version={found}")]
        {
            assert_eq!(Schedule::parse(&text), Err(ScheduleError::Version { found }));
        }
    }
}

#[test]
fn a_damaged_schedule_is_rejected() {
    let whole = text();
    let line = |name: &str| {
        let line = whole.lines().find(|line| line.starts_with(name)).expect("a line");
        format!("{line}\n")
    };
    let damaged = [
        String::new(),
        "version = 12".to_owned(),
        "no schedule".to_owned(),
        "{\"version\": 2}".to_owned(),
        with("version = 12", "version = \"2\""),
        with("version = 12", "version = 4\nversion = 4"),
        with("seed = \"0x", "seed = \""),
        with("seed = \"0x3\"", "seed = \"0x10000000000000000\""),
        with("seed = \"0x3\"", "seed = 3"),
        with("members = 5", "members = -5"),
        with("members = 5", "members = 5.0"),
        with("members = 5", "members = 5\nbranches = 5"),
        with(&line("latency"), ""),
        with(&line("loss"), "loss = 4294967296\n"),
        with("kind = \"", "kind = \"un"),
        with("[[faults]]", "[[faults]"),
        with("[[faults]]\n", "[[faults]]\nwhen = 3\n"),
    ];
    for text in damaged {
        let error = Schedule::parse(&text).expect_err(&text);
        assert!(matches!(error, ScheduleError::Damaged(_)), "{error}\n{text}");
        let message = error.to_string();
        assert!(message.starts_with("the schedule is damaged: "), "{message}");
        assert!(!message.contains('\n'), "{message}");
    }
    // Truncate the file at many offsets. It may still parse only if the cut is in or after the last
    // number of a section.
    for end in (0..whole.len()).step_by(37) {
        if let Ok(read) = Schedule::parse(&whole[..end]) {
            let is_of_number = |c: char| c.is_ascii_digit() || c == '\n';
            let rest = whole[end..].trim_start_matches(is_of_number);
            assert!(rest.is_empty() || rest.starts_with("[[faults]]"), "{rest}\n{read:?}");
        }
    }
}

#[test]
fn invalid_values_are_rejected() {
    fn rejected(change: impl Fn(&mut Schedule)) -> String {
        let mut schedule = Schedule::generate(&Profile::Calm, 3, Some(SECOND));
        change(&mut schedule);
        match Schedule::parse(&schedule.to_text()) {
            Err(ScheduleError::Impossible(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }
    assert!(rejected(|s| s.settings.members = 0).starts_with("settings.members is 0"));
    assert!(rejected(|s| s.settings.members = 8).starts_with("settings.members is 8"));
    assert!(rejected(|s| s.settings.spares = 9).starts_with("settings.spares is 9"));
    assert!(rejected(|s| s.settings.clients = 1000).starts_with("settings.clients is 1000"));
    assert!(rejected(|s| s.settings.keys = 1).starts_with("settings.keys is 1"));
    assert!(rejected(|s| s.settings.duration = 0).starts_with("settings.duration is 0"));
    assert!(rejected(|s| s.settings.operations = 0).starts_with("settings.operations is 0"));
    assert!(rejected(|s| s.settings.outstanding = 0).starts_with("settings.outstanding is 0"));
    assert!(rejected(|s| s.settings.value_bytes = 7).starts_with("settings.value_bytes is 7"));
    let late = rejected(|s| s.settings.heartbeat = s.settings.election_timeout);
    assert!(late.starts_with("settings.heartbeat is"), "{late}");
    assert!(rejected(|s| s.rates.replay = 1_000_001).starts_with("a rate is 1000001"));
    for member in [0, 6] {
        let all = [
            Action::Crash { member, steps: 0, down: 1, salt: 0 },
            Action::Restart { member, down: 1 },
            Action::Pause { member, lasting: 1 },
            Action::Wipe { member, down: 1 },
            Action::Late { member, down: 1 },
            Action::Cut { links: vec![(1, 2), (member, 2)], lasting: 1 },
            Action::Cut { links: vec![(1, 2), (2, member)], lasting: 1 },
            Action::Clog { from: member, to: 1, lasting: 1 },
            Action::Clog { from: 1, to: member, lasting: 1 },
            Action::SlowLink { from: member, to: 1, bandwidth: 1, lasting: 1 },
            Action::SlowLink { from: 1, to: member, bandwidth: 1, lasting: 1 },
            Action::Reset { from: member, to: 1 },
            Action::Reset { from: 1, to: member },
            Action::Rot { member, salt: 0 },
            Action::Unreadable { member, salt: 0 },
            Action::Misdirect { member, salt: 0 },
            Action::LostWrite { member, salt: 0 },
            Action::SyncError { member, salt: 0 },
            Action::DiskFull { member, left: 0, lasting: 1 },
            Action::SlowDisk { member, factor: 0, lasting: 1 },
            Action::ClockJump { member, by: 1 },
            Action::ClockRate { member, rate: 0, lasting: 1 },
        ];
        for action in all {
            let message = rejected(|s| s.faults.push(Fault { at: 77, action: action.clone() }));
            assert_eq!(
                message,
                format!("the fault at 77 names member {member} of 5"),
                "{action:?}"
            );
        }
    }
}
