//! The advice that an I/O error receives.

use std::io::{self, ErrorKind};

use quorate_log::{SnapshotError, remedy};

/// The error codes of Unix for too many open files, in the system and in the process.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

fn snapshot_error(error: io::Error) -> SnapshotError {
    SnapshotError::Io { file: "file".to_owned(), offset: 0, error }
}

#[test]
fn too_many_open_files_are_not_blamed_on_the_disk() {
    for code in [ENFILE, EMFILE] {
        let error = io::Error::from_raw_os_error(code);

        assert!(remedy(&error).contains("ulimit -n"));
        assert!(snapshot_error(error).is_out_of_descriptors());
    }
}

#[test]
fn other_errors_point_to_the_disk() {
    let denied = io::Error::from(ErrorKind::PermissionDenied);
    assert_eq!(remedy(&denied), "check the disk and its permissions");

    let other = io::Error::from(ErrorKind::Other);
    assert_eq!(remedy(&other), "check the disk");
    assert!(!snapshot_error(other).is_out_of_descriptors());
}
