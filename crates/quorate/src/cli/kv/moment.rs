//! A point in the past, as a revision or as a time.

use std::str::FromStr;

use quorate_client::Client;
use quorate_server::backup::archive::{Target, format_time};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::cli::failure::Failure;

const FORM: &str = "use a revision such as 41, an age such as '10m ago' or '2d ago', or a time \
                    with its zone, such as 2027-01-15T08:00:00Z or 2027-01-15T09:00:00+01:00";

/// The number of seconds by which a time may be in the future, because clocks differ.
const SKEW_MAX: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Moment {
    Revision(i64),
    /// The start of a second since 1970.
    Time(u64),
}

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text, OffsetDateTime::now_utc().unix_timestamp().unsigned_abs())
    }
}

impl Moment {
    fn parse(text: &str, now: u64) -> Result<Self, &'static str> {
        if let Ok(revision @ 1..) = text.parse() {
            return Ok(Self::Revision(revision));
        }
        let time = match text.strip_suffix("ago") {
            Some(age) => {
                humantime::parse_duration(age).ok().and_then(|it| now.checked_sub(it.as_secs()))
            }
            None => OffsetDateTime::parse(text, &Rfc3339)
                .ok()
                .and_then(|it| it.unix_timestamp().try_into().ok()),
        };
        match time {
            None | Some(0) => Err(FORM),
            Some(time) if now + SKEW_MAX < time => Err("the time is in the future; check its zone"),
            Some(time) => Ok(Self::Time(time)),
        }
    }

    /// Returns the revision of this moment in a running cluster.
    pub(in crate::cli) async fn revision(self, client: &Client) -> Result<i64, Failure> {
        let time = match self {
            Self::Revision(revision) => return Ok(revision),
            Self::Time(time) => time,
        };
        match client.times(Vec::new(), time * 1000).await?.revision {
            0 => Err(Failure::new(format!(
                "the history does not reach back to {}: it is compacted, or older than cluster \
                 version 0.3; use a later time, a revision, or a backup ('revert --from')",
                format_time(time)
            ))),
            1 => Err(Failure::new(format!(
                "the cluster had no write before {}; use a later time, or revision 1 for the empty \
                 store",
                format_time(time)
            ))),
            revision => Ok(revision),
        }
    }

    pub(in crate::cli) fn target(moment: Option<Self>) -> Target {
        match moment {
            None => Target::Latest,
            Some(Self::Revision(revision)) => Target::Revision(revision),
            Some(Self::Time(time)) => Target::Time(time),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_revision_an_age_or_a_time_with_its_zone() {
        let now = 1_800_000_000;
        let parse = |text| Moment::parse(text, now);
        assert_eq!(parse("41"), Ok(Moment::Revision(41)));
        assert_eq!(parse("1h 10m ago"), Ok(Moment::Time(now - 4200)));
        assert_eq!(parse("2 days ago"), Ok(Moment::Time(now - 172_800)));
        for text in ["2027-01-15T08:00:00Z", "2027-01-15 09:00:00.9+01:00"] {
            assert_eq!(parse(text), Ok(Moment::Time(now)), "{text}");
        }
        for text in
            ["0", "-1", "10m", "ago", "99y ago", "2027-01-15T08:00:00", "2027-01-15T09:00:00Z"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
