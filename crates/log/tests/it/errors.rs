//! The advice that an error receives.

use std::io::{self, ErrorKind};

use quorate_log::{Identity, OpenError, SnapshotError, remedy};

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

#[test]
fn a_foreign_file_is_described_by_the_part_of_its_identity_that_differs() {
    let expected = Identity { cluster: 1, member: 2, directory: 3 };

    for (found, text) in [
        (Identity { cluster: 9, ..expected }, "of cluster 9, not to member 2 of cluster 1"),
        (Identity { member: 9, ..expected }, "member 9 of cluster 1, not to member 2"),
        (Identity { directory: 9, ..expected }, "another data directory of member 2"),
    ] {
        let error = OpenError::Foreign { file: "file".to_owned(), found, expected };
        assert!(error.to_string().contains(text), "{error}");
    }
}
