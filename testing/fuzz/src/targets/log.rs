//! The files of a log, recovered and then used by a member.
//!
//! The parts of an input alternate between the name and the content of a file.

use quorate_log::{Block, IDENTITY_FILE, Log, MemDisk};
use quorate_raft::{EntryId, HardState, Index, Term};
use quorate_replica::{Setup, SnapshotPolicy};

use super::{join, split, without_trailing_zeros};
use crate::member::{self, HEARTBEAT_INTERVAL, LOG, identity};
use crate::{repair, state};

type Content = (HardState, EntryId, Vec<Block>);

pub(super) fn run(input: &[u8]) -> bool {
    let disk = MemDisk::unrecorded();
    for [name, content] in split(input).as_chunks().0 {
        let mut content = content.to_vec();
        repair::file(&mut content);
        disk.set_content(&String::from_utf8_lossy(name), content);
    }
    // A new log keeps the tail of an unused segment, where a forged record later looks like damage.
    let is_new = disk.content(IDENTITY_FILE).is_none();
    let Some((incarnation, first)) = recover(&disk).filter(|_| !is_new) else { return false };
    // Each recovery uses the next incarnation, of which a forged log may have none left.
    if incarnation < u32::MAX.into() {
        assert_eq!(recover(&disk), Some((incarnation + 1, first)), "the log stays the same");
    }
    // The new process has a new incarnation, so its proposals are no duplicates.
    write(Setup { incarnation: 2, ..setup() }, &disk, 1);
    true
}

fn recover(disk: &MemDisk) -> Option<(u64, Content)> {
    let (log, recovered) = Log::open(disk.clone(), identity(1), LOG).ok()?;
    let mut last = log.base();
    let mut blocks = Vec::new();
    if last != log.last() {
        let read = log.read(last.index.next(), log.last().index.next(), u64::MAX);
        blocks = read.expect("recovered entries can be read");
    }
    for block in &blocks {
        assert_eq!(block.first(), last.index.next(), "the log has no gap");
        assert_eq!(log.term_at(block.first()), Some(block.term()), "the index has the right term");
        last = block.last();
    }
    assert_eq!(last, log.last(), "all entries are read");
    Some((recovered.incarnation, (log.hard_state(), last, blocks)))
}

fn setup() -> Setup {
    Setup { snapshots: SnapshotPolicy::default(), ..member::setup(1, 1) }
}

/// Starts a member, and proposes `count` commands.
fn write(setup: Setup, disk: &MemDisk, count: usize) -> Option<Log<MemDisk>> {
    let mut member = member::open(setup, disk.clone())?;
    member.wait(10 * HEARTBEAT_INTERVAL);
    for command in state::key_commands().chunks(1).take(count) {
        member.propose(command);
        member.settle().ok()?;
    }
    Some(member.replica.into_log())
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let disk = MemDisk::new();
    let files = || {
        join(disk.files().into_iter().flat_map(|(name, _)| {
            let mut content = disk.content(&name).expect("the file exists");
            // A header may end with zeros.
            content.truncate(without_trailing_zeros(&content).len() + 128);
            [name.into_bytes(), content]
        }))
    };
    write(setup(), &disk, 1).expect("the member starts");
    let crashed = files();
    let forced = Setup { force_new_cluster: true, incarnation: 3, ..setup() };
    let mut log = write(forced, &disk, 3).expect("the member restarts");
    let restarted = files();
    log.reset(EntryId::new(Term::new(2), Index::new(50)));
    log.close().expect("the disk has no faults");
    vec![crashed, restarted, files()]
}
