//! A damaged log is quarantined, and its replacement has a new directory id.

use quorate_log::{
    Choices, Contents, Disk, IDENTITY_FILE, Identity, Log, MemDisk, OpenError, QUARANTINE_FILE,
    Recovered, contents, identity, is_log_file, is_quarantined,
};
use quorate_raft::EntryId;

use crate::disk::{MemDiskExt, segments};
use crate::headers::Stored;
use crate::model::{IDENTITY, SMALL, entries, entry, open, run, sync, vote_for, workload};

/// Returns a log with several segments, the first of which is damaged.
fn damaged_log() -> MemDisk {
    let disk = MemDisk::new();
    run(&disk, &workload());
    let (log, _) = open(&disk).unwrap();
    log.close().unwrap();
    let segment = segments(&disk).remove(0);

    // Offset 200 lies in the header of the first appended record.
    disk.flip_bits(&segment, 200, 0x40);
    assert!(matches!(open(&disk), Err(OpenError::Damaged { .. })));
    disk
}

/// The directory id of the replacement log.
const NEW_DIRECTORY: u64 = IDENTITY.directory + 1;

fn quarantine_and_recreate(disk: &MemDisk) -> Result<(Log<MemDisk>, Recovered), OpenError> {
    Log::quarantine_and_recreate(disk.clone(), IDENTITY, NEW_DIRECTORY, SMALL)
}

/// Opens the log with the identity that the directory currently has.
fn open_present(disk: &MemDisk) -> Result<(Log<MemDisk>, Recovered), OpenError> {
    let present = identity(disk).unwrap().expect("there is an identity");
    Log::open(disk.clone(), present, SMALL)
}

fn directory_id(disk: &MemDisk) -> u64 {
    identity(disk).unwrap().expect("there is an identity").directory
}

fn quarantined(disk: &MemDisk) -> Vec<(String, Vec<u8>)> {
    let names = disk.list().unwrap().into_iter().filter(|name| name.contains(".damaged-"));
    names.map(|name| (name.clone(), disk.content(&name).unwrap())).collect()
}

#[test]
fn an_empty_log_replaces_a_damaged_one() {
    let disk = damaged_log();
    let before: Vec<_> =
        segments(&disk).into_iter().map(|name| disk.content(&name).unwrap()).collect();
    assert!(before.len() > 1);

    let (log, _) = quarantine_and_recreate(&disk).unwrap();

    assert_eq!(log.last(), EntryId::ZERO);
    assert_eq!(directory_id(&disk), NEW_DIRECTORY);

    let kept: Vec<_> = quarantined(&disk).into_iter().map(|(_, content)| content).collect();
    assert!(before.iter().all(|segment| kept.contains(segment)), "all segments are kept");
}

#[test]
fn the_replacement_is_an_ordinary_log() {
    let disk = damaged_log();
    drop(quarantine_and_recreate(&disk).unwrap());

    let (mut log, _) = open_present(&disk).unwrap();
    log.append(Some(vote_for(2).in_term(7)), &[entries(1..=2).term(7).of_bytes(10)]);
    sync(&mut log);
    let last = log.last();
    drop(log);

    let (log, recovered) = open_present(&disk.crash_losing_unsynced()).unwrap();
    assert_eq!(log.last(), last);
    assert_eq!(recovered.hard_state, vote_for(2).in_term(7));
}

/// The member never restarts with its old directory id, regardless of when a crash interrupts the
/// quarantine.
#[test]
fn quarantine_resumes_after_a_crash() {
    let disk = damaged_log();
    let whole = disk.fork();
    quarantine_and_recreate(&whole).unwrap();
    let operations = whole.operations().len();
    assert!(operations > 8);

    let mut unfinished = 0;
    for cut in 0..=u64::try_from(operations).unwrap() {
        for seed in 0..20 {
            let disk = disk.crash_losing_unsynced();
            disk.cut_power_after(cut);
            drop(quarantine_and_recreate(&disk));
            let crashed = disk.crash(&mut Choices::seeded(seed));

            // If the crash has interrupted the quarantine, the log is still refused. Resume it.
            let opened = match open_present(&crashed) {
                Err(OpenError::Damaged { .. }) => {
                    unfinished += 1;
                    quarantine_and_recreate(&crashed)
                }
                opened => opened,
            };

            let (log, _) = opened.unwrap();
            assert_eq!(log.last(), EntryId::ZERO);
            assert_eq!(directory_id(&crashed), NEW_DIRECTORY);
            assert!(quarantined(&crashed).len() > 1, "cut {cut}, seed {seed}: old files are kept");
        }
    }

    assert!(unfinished > 20, "only {unfinished} were interrupted");
}

/// Returns a log whose last record and marker are erased. Only the seal file, written at the clean
/// shutdown, proves the loss.
fn damaged_at_its_end() -> MemDisk {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(vote_for(1).in_term(2)), &[entries(1..=3).term(2).of_bytes(40)]);
    sync(&mut log);
    log.append(None, &[entry(4).term(2).seed(2).of_bytes(40)]);
    sync(&mut log);
    log.close().unwrap();

    let segment = segments(&disk).remove(0);
    let mut bytes = disk.content(&segment).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();

    // Erase the marker (64 bytes) and the end of the last record, whose body has about 60 bytes.
    bytes[end - 130..].fill(0);
    disk.set_content(&segment, bytes);
    assert!(matches!(open(&disk), Err(OpenError::Damaged { .. })));

    // Make sure that only the seal reveals the damage.
    let unsealed = disk.fork();
    unsealed.remove("sealed").unwrap();
    let (log, _) = open(&unsealed).unwrap();
    assert_eq!(log.last().index.value(), 3, "without the seal the loss is not detected");

    disk.crash_losing_unsynced()
}

/// A process is killed during the quarantine. The next process sees its unsynced changes and
/// resumes the quarantine, and then the power fails.
#[test]
fn an_interrupted_quarantine_never_reopens_the_damaged_log() {
    let intact = damaged_at_its_end();

    for (killed, cut) in (0..12).flat_map(|killed| (0..12).map(move |cut| (killed, cut))) {
        for seed in 0..12 {
            let disk = intact.fork();
            disk.cut_power_after(killed);
            drop(quarantine_and_recreate(&disk));

            // A fork keeps the unsynced changes, like a restart of the process.
            let disk = disk.fork();
            disk.cut_power_after(cut);
            drop(quarantine_and_recreate(&disk));
            let crashed = disk.crash(&mut Choices::seeded(seed));

            // The old log may still be refused, but it must never open.
            match open_present(&crashed) {
                Err(OpenError::Damaged { .. }) => {}
                Ok(_) => assert_eq!(
                    directory_id(&crashed),
                    NEW_DIRECTORY,
                    "killed after {killed}, cut after {cut}, seed {seed}"
                ),
                Err(error) => panic!("{error}"),
            }
        }
    }
}

#[test]
fn the_log_of_another_member_is_not_quarantined() {
    let disk = damaged_log();
    let other = Identity { member: IDENTITY.member + 1, ..IDENTITY };

    let result = Log::quarantine_and_recreate(disk.clone(), other, NEW_DIRECTORY, SMALL);

    assert!(matches!(result, Err(OpenError::Foreign { .. })), "{result:?}");
    assert_eq!(quarantined(&disk), []);
}

#[test]
fn a_log_without_an_identity_is_not_quarantined() {
    let disk = damaged_log();
    disk.remove("identity").unwrap();

    let result = quarantine_and_recreate(&disk);

    assert!(matches!(result, Err(OpenError::Damaged { .. })), "{result:?}");
    assert_eq!(quarantined(&disk), []);
}

#[test]
fn a_log_is_blank_until_its_first_command() {
    let disk = MemDisk::new();
    disk.set_content("lost+found", Vec::new());
    assert_eq!(contents(&disk).unwrap(), Contents::Empty);

    let (mut log, _) = open(&disk).unwrap();
    assert_eq!(contents(&disk).unwrap(), Contents::Blank(IDENTITY));

    // With this seed, the entry is not a membership, so it cannot be the founding entry.
    log.append(Some(vote_for(1).in_term(1)), &[entry(1).seed(5).of_bytes(10)]);
    sync(&mut log);
    let before = disk.operations();
    assert_eq!(contents(&disk).unwrap(), Contents::Data(IDENTITY));
    assert_eq!(disk.operations(), before, "the inspection must not write");

    disk.remove("identity").unwrap();
    assert_eq!(contents(&disk).unwrap(), Contents::Unidentified);
}

#[test]
fn no_damaged_byte_makes_a_log_blank() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(vote_for(1).in_term(1)), &[entry(1).seed(5).of_bytes(10)]);
    log.close().unwrap();

    for (name, length) in disk.files() {
        for offset in 0..length {
            let damaged = disk.fork();
            damaged.rot(&name, offset, 1);

            let found = contents(&damaged);
            assert!(matches!(found, Ok(Contents::Data(_)) | Err(_)), "{name} at {offset}");
        }
    }
}

/// Returns a log with only the founding entry, a membership, and with a vote for member 2.
fn founded() -> MemDisk {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(vote_for(2).in_term(1)), &[entry(1).of_bytes(10)]);
    sync(&mut log);
    disk
}

#[test]
fn a_founded_log_is_blank_unless_it_has_a_snapshot_or_another_segment() {
    for (name, expected) in [
        ("lost+found", Contents::Blank(IDENTITY)),
        ("snapshot-0000000000000010-0000000000000002.part", Contents::Blank(IDENTITY)),
        ("snapshot-0000000000000010-0000000000000002.snap", Contents::Data(IDENTITY)),
        ("log-0000000000000002.seg", Contents::Data(IDENTITY)),
    ] {
        let disk = founded();
        disk.set_content(name, Vec::new());

        assert_eq!(contents(&disk).unwrap(), expected, "{name}");
    }
}

#[test]
fn a_log_is_not_blank_during_its_quarantine() {
    let disk = founded();
    disk.rename(IDENTITY_FILE, QUARANTINE_FILE).unwrap();

    assert_eq!(contents(&disk).unwrap(), Contents::Data(IDENTITY));
}

#[test]
fn a_log_is_not_blank_if_its_second_entry_looks_torn() {
    let disk = founded();
    let second = entry(2).of_bytes(10);
    let (mut log, _) = open(&disk).unwrap();
    log.append(None, [&second]);
    sync(&mut log);

    // Damage entry 2 and erase the marker that proves it durable. Recovery would now drop the entry
    // as a torn write.
    let record = Stored::find(&disk, &second);
    record.erase_next_header();
    record.damage_body();

    assert_eq!(contents(&disk).unwrap(), Contents::Data(IDENTITY));
}

#[test]
fn a_name_shows_whether_its_file_is_in_use_or_quarantined() {
    let in_use = [
        "identity",
        "identity.new",
        "identity.set-aside",
        "sealed",
        "log-0000000000000001.seg",
        "snapshot-0000000000000010-0000000000000002.snap",
    ];
    let quarantined = ["log-0000000000000001.seg.damaged-1", "sealed.damaged-2"];
    let unrelated = ["lost+found", "lock", "notes.snap"];

    for name in in_use.iter().chain(&quarantined).chain(&unrelated) {
        assert_eq!(is_log_file(name), in_use.contains(name), "{name}");
        assert_eq!(is_quarantined(name), quarantined.contains(name), "{name}");
    }
}
