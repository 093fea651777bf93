//! The files of a checkpoint, restored and then used by a member.
//!
//! Each part is the end of a file's name, a space, and its content. The rest of the name follows
//! from the file's header. An input that begins with [`STATE`] is a bare state without a file.

use quorate_log::{Log, MemDisk};
use quorate_raft::EntryId;
use quorate_replica::{RawStateMachine, ReplyMode, Setup};
use quorate_state::ServerState;

use super::{join, split, tagged};
use crate::member::{self, HEARTBEAT_INTERVAL, LOG, identity, setup};
use crate::{repair, state};

const STATE: u8 = b's';

pub(super) fn run(input: &[u8]) -> bool {
    if let [STATE, bytes @ ..] = input {
        let mut machine = ServerState::default();
        let mut bytes = bytes.to_vec();
        repair::file(&mut bytes);
        let result = machine.restore(&mut &*bytes);
        return result.inspect(|()| drop(state::check_snapshot(&machine))).is_ok();
    }
    let disk = MemDisk::unrecorded();
    drop(Log::open(disk.clone(), identity(1), LOG).expect("an empty disk is valid"));
    for (name, content) in split(input).into_iter().filter_map(file) {
        disk.set_content(&name, content);
    }
    let member = member::open(Setup { incarnation: 2, ..setup(1, 1) }, disk);
    let Some(mut member) = member.filter(|member| member.replica.applied() != EntryId::ZERO) else {
        return false;
    };
    state::check_snapshot(&member.replica.machine().expect("no job runs").0);
    member.wait(10 * HEARTBEAT_INTERVAL);
    member.propose(&state::commands());
    member.settle().is_ok()
}

fn file(part: &[u8]) -> Option<(String, Vec<u8>)> {
    let mut fields = part.splitn(2, |byte| *byte == b' ');
    let end = str::from_utf8(fields.next()?).ok()?;
    let mut content = fields.next()?.to_vec();
    repair::file(&mut content);
    let number = |offset| Some(u64::from_le_bytes(*content.get(offset..)?.first_chunk()?));
    let kind = if end.starts_with('-') { "delta" } else { "snapshot" };
    Some((format!("{kind}-{:016x}-{:016x}{end}", number(24)?, number(32)?), content))
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let disk = MemDisk::new();
    let mut seeds = Vec::new();
    let mut member = member::open(setup(1, 1), disk.clone()).expect("an empty disk is valid");
    member.wait(10 * HEARTBEAT_INTERVAL);
    for commands in [state::key_commands(), state::commands()] {
        member.propose(&commands);
        member.settle().expect("the member is healthy");
        member.replica.take_snapshot();
        member.settle().expect("the member is healthy");
        let newest = format!("snapshot-{:016x}", member.replica.last_included().index.value());
        let names = disk.files().into_iter().map(|(name, _)| name);
        let names = names.filter(|name| name.starts_with("delta") || name.starts_with(&newest));
        seeds.push(join(names.filter_map(|name| {
            let end = name.splitn(3, '-').last()?.get(16..)?;
            Some([end.as_bytes(), b" ", &disk.content(&name)?].concat())
        })));
    }
    let mut machine = ServerState::default();
    for entry in state::entries(&state::commands(), ReplyMode::NoReply) {
        machine.apply(&[entry], &mut Vec::new());
        seeds.push(tagged(STATE, state::snapshot(&machine)));
    }
    seeds
}
