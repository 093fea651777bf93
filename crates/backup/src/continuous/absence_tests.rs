//! The rule that no target reports an error as absence.

use std::fs;
use std::os::unix::fs::symlink;

use self::Outcome::{Absent, Failed, Found};
use self::Request::{Delete, Get, List};
use super::*;
use crate::tests::NoWait;

#[derive(Clone, Copy, Debug)]
enum Request {
    Get,
    List,
    Delete,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Found,
    Absent,
    Failed,
}

async fn send(target: &impl Target, request: Request, path: &str) -> Outcome {
    let is_absent = match request {
        Get => target.get(path, 100).await.map(|content| content.is_none()),
        List => target.list(path).await.map(|entries| entries.is_empty()),
        Delete => target.delete(path).await.map(|()| true),
    };

    match is_absent {
        Ok(false) => Found,
        Ok(true) => Absent,
        Err(_) => Failed,
    }
}

fn directory(path: impl AsRef<Path>) -> Location {
    Location::parse(path.as_ref().to_str().unwrap()).unwrap()
}

fn bucket(status: u16, body: &'static str) -> Location {
    let storage = Storage::Bucket(Arc::new(s3::tests::answering(status, body)));
    Location { url: format!("{status} {body}"), storage }
}

#[tokio::test]
async fn no_target_reports_an_error_as_absence() {
    const ALL: &[Request] = &[Get, List, Delete];
    const TRUNCATED: &str = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";

    let root = tempfile::tempdir().unwrap();
    let share = root.path();
    fs::create_dir(share.join("archive")).unwrap();
    fs::write(share.join("archive/object"), "1").unwrap();
    fs::write(share.join("file"), "").unwrap();
    symlink("archive", share.join("link")).unwrap();
    symlink(".", share.join("alias")).unwrap();
    let too_long = format!("archive/{}", "x".repeat(300));

    let table = [
        (directory(share), "archive/missing", ALL, Absent),
        (directory(share.join("alias")), "archive/object", &[Get], Found),
        (directory(share.join("alias")), "", &[List], Found),
        (directory(share.join("unmounted")), "archive/object", ALL, Failed),
        (directory(share), "missing/object", ALL, Failed),
        (directory(share), "file/object", ALL, Failed),
        (directory(share), "link/object", ALL, Failed),
        (directory(share), &too_long, ALL, Failed),
        // No memory is mapped at address 0, so this read fails with EIO.
        #[cfg(target_os = "linux")]
        (directory("/proc/self"), "mem", &[Get], Failed),
        (bucket(404, "<Code>NoSuchKey</Code>"), "a/b", &[Get, Delete], Absent),
        (bucket(200, "<ListBucketResult></ListBucketResult>"), "a/b", &[List], Absent),
        (bucket(404, "<Code>NoSuchBucket</Code>"), "a/b", ALL, Failed),
        (bucket(404, "the proxy has no route"), "a/b", ALL, Failed),
        (bucket(403, "<Code>AccessDenied</Code>"), "a/b", ALL, Failed),
        (bucket(403, "<Code>InvalidObjectState</Code>"), "a/b", ALL, Failed),
        (bucket(301, "<Code>PermanentRedirect</Code>"), "a/b", ALL, Failed),
        (bucket(503, "<Code>SlowDown</Code>"), "a/b", ALL, Failed),
        (bucket(200, "<html>Log in</html>"), "a/b", &[List], Failed),
        (bucket(200, "<Error><Code>InternalError</Code></Error>"), "a/b", &[List], Failed),
        (bucket(200, "<ListBucketResult>"), "a/b", &[List], Failed),
        (bucket(200, TRUNCATED), "a/b", &[List], Failed),
    ];

    for (target, path, requests, expected) in table {
        for &request in requests {
            let outcome = send(&target, request, path).await;
            assert_eq!(outcome, expected, "{request:?} of {path} at {}", target.url);
        }
    }
}

#[tokio::test]
async fn a_reader_bypasses_an_unreadable_object_but_no_outage() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("archive")).unwrap();
    fs::write(root.path().join("archive/object"), "1").unwrap();
    let unreadable = format!("archive/{}", "x".repeat(300));
    let location = directory(root.path());

    let target = Bypass::new(&location, &NoWait);
    assert_eq!(send(&target, Get, "unmounted/object").await, Failed);
    assert!(target.conclude(Ok(())).is_err(), "the reader may have ignored the outage");

    let target = Bypass::new(&location, &NoWait);
    assert_eq!(send(&target, Get, &unreadable).await, Absent);
    assert!(target.conclude(Ok(())).is_err(), "nothing was readable");

    assert_eq!(send(&target, Get, "archive/object").await, Found);
    assert_eq!(target.conclude(Ok(())), Ok(()));
    assert!(target.warnings()[0].contains(&unreadable));
    let error = target.conclude::<()>(Err(Error::new("a gap"))).unwrap_err();
    assert!(error.to_string().contains(&unreadable), "{error}");
}
