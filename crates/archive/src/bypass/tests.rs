//! The reaction of a reader to temporary errors, on a clock that only its pauses advance.

use futures_util::FutureExt;

use super::*;

const SLOW_DOWN: &str = "503 SlowDown";

/// A target in which the paths with a prefix have a temporary error until some time.
struct Throttled {
    prefix: &'static str,
    until: Duration,
    now: Cell<Duration>,
    reports: Cell<u32>,
}

impl Throttled {
    fn new(prefix: &'static str, until: Duration) -> Self {
        Self { prefix, until, now: Cell::default(), reports: Cell::new(0) }
    }

    fn answer<R>(&self, path: &str, content: R) -> Result<R, Error> {
        if path.starts_with(self.prefix) && self.now.get() < self.until {
            return Err(Error::temporary(format!("{path}: {SLOW_DOWN}")));
        }
        Ok(content)
    }
}

impl Clock for Throttled {
    fn now(&self) -> Duration {
        self.now.get()
    }

    async fn sleep(&self, duration: Duration) {
        self.now.set(self.now.get() + duration);
    }

    fn on_retry(&self, cause: &Error) {
        assert!(cause.to_string().contains(SLOW_DOWN), "{cause}");
        self.reports.set(self.reports.get() + 1);
    }
}

impl Target for Throttled {
    fn url(&self) -> &'static str {
        "target"
    }

    async fn create(&self, _: &str) -> Result<(), Error> {
        unreachable!("a reader changes nothing")
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        self.answer(folder, Vec::new())
    }

    async fn get(&self, path: &str, _: u64) -> Result<Option<Vec<u8>>, Error> {
        self.answer(path, Some(Vec::new()))
    }

    async fn put(&self, _: &str, _: Bytes) -> Result<(), Error> {
        unreachable!("a reader changes nothing")
    }

    async fn delete(&self, _: &str) -> Result<(), Error> {
        unreachable!("a reader changes nothing")
    }
}

type Reading<'a> = Bypass<'a, Throttled, Throttled>;

/// Returns whether a download has yielded the object.
fn get(reading: &Reading<'_>, path: &str) -> Result<bool, Error> {
    Ok(reading.get(path, 1).now_or_never().unwrap()?.is_some())
}

fn assert_is_outage(reading: &Reading<'_>) {
    let error = reading.conclude(Ok(())).unwrap_err().to_string();
    assert!(error.contains(SLOW_DOWN) && error.contains("try again"), "{error}");
}

#[test]
fn a_temporary_error_is_awaited_for_minutes_with_a_reason() {
    let requests: [fn(&Reading<'_>) -> bool; 2] = [
        |reading| get(reading, "a/log") == Ok(true),
        |reading| reading.list("a/log").now_or_never().unwrap().is_ok(),
    ];

    for succeeds in requests {
        for allows_partial in [false, true] {
            let target = Throttled::new("a/log", RETRY_TIME);
            let reading = Bypass { allows_partial, ..Bypass::new(&target, &target) };

            assert!(succeeds(&reading));
            assert_eq!(reading.conclude(Ok(())), Ok(()));
            assert!(reading.warnings().is_empty());
            assert!((2..=10).contains(&target.reports.get()));
        }
    }
}

#[test]
fn a_request_that_has_needed_minutes_to_time_out_is_still_repeated() {
    let target = Throttled::new("a", 3 * RETRY_TIME);
    let reading = Bypass::new(&target, &target);

    let slow_listing = async || {
        target.sleep(2 * RETRY_TIME).await;
        target.list("a").await
    };
    reading.retry("a", slow_listing).now_or_never().unwrap().unwrap();
}

#[test]
fn without_consent_a_lasting_error_ends_the_command_even_if_the_reader_ignores_it() {
    let target = Throttled::new("a/log", Duration::MAX);
    let reading = Bypass::new(&target, &target);
    assert_eq!(get(&reading, "a/checkpoint"), Ok(true));

    get(&reading, "a/log").unwrap_err();
    get(&reading, "a/checkpoint").unwrap_err();
    assert_is_outage(&reading);
}

#[test]
fn with_consent_one_failing_object_is_awaited_once_and_then_named() {
    for paths in [["a/checkpoint", "a/log", "a/log"], ["a/log", "a/log", "a/checkpoint"]] {
        let target = Throttled::new("a/log", Duration::MAX);
        let reading = Bypass::new(&target, &target).allow_partial();

        for path in paths {
            assert_eq!(get(&reading, path), Ok(path != "a/log"));
        }
        assert!((RETRY_TIME..2 * RETRY_TIME).contains(&target.now()));
        assert_eq!(reading.conclude(Ok(())), Ok(()));
        assert_eq!(reading.warnings(), [format!("skipped an object: a/log: {SLOW_DOWN}")]);
    }
}

#[test]
fn even_with_consent_nothing_is_skipped_if_all_downloads_fail() {
    for earlier in [None, Some("a/checkpoint")] {
        let target = Throttled::new("a/", Duration::MAX);
        let reading = Bypass::new(&target, &target).allow_partial();
        reading
            .last_download
            .replace(earlier.map(|path| Download { path: path.into(), bytes_max: 1 }));

        assert_ne!(get(&reading, "a/log-1"), Ok(true));
        get(&reading, "a/log-2").unwrap_err();
        assert_is_outage(&reading);
    }
}
