//! The form of an alarm among the `errors` of a status, which are plain texts.
//!
//! etcd writes the alarm in protobuf's text format, such as `memberID:7 alarm:NOSPACE`.

use crate::etcdserverpb::{AlarmMember, AlarmType};

const MEMBER_FIELD: &str = "memberID:";
const ALARM_FIELD: &str = "alarm:";

impl AlarmMember {
    /// Returns the text with which a status reports this alarm.
    #[must_use]
    pub fn to_status_error(&self) -> String {
        format!("{MEMBER_FIELD}{} {ALARM_FIELD}{}", self.member_id, self.alarm().as_str_name())
    }

    /// Reverses [`Self::to_status_error`]. Returns `None` if the error is no alarm.
    #[must_use]
    pub fn from_status_error(error: &str) -> Option<Self> {
        let mut member_id = 0;
        let mut alarm = None;

        // etcd varies the spaces between the fields, and omits an id of zero.
        for field in error.split_whitespace() {
            match field.strip_prefix(MEMBER_FIELD) {
                Some(id) => member_id = id.parse().ok()?,
                None => alarm = AlarmType::from_str_name(field.strip_prefix(ALARM_FIELD)?),
            }
        }

        Some(Self { member_id, alarm: alarm?.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_written_and_read_in_the_forms_of_etcd() {
        let no_space = AlarmMember { member_id: 7, alarm: AlarmType::Nospace.into() };
        assert_eq!(no_space.to_status_error(), "memberID:7 alarm:NOSPACE");
        for error in ["memberID:7 alarm:NOSPACE", "memberID:7  alarm:NOSPACE "] {
            assert_eq!(AlarmMember::from_status_error(error), Some(no_space));
        }

        let corrupt = AlarmMember { member_id: 0, alarm: AlarmType::Corrupt.into() };
        assert_eq!(AlarmMember::from_status_error("alarm:CORRUPT "), Some(corrupt));
    }

    #[test]
    fn other_errors_are_no_alarms() {
        for error in ["", "etcdserver: no leader", "memberID:7", "a false alarm:NOSPACE"] {
            assert_eq!(AlarmMember::from_status_error(error), None, "{error}");
        }
    }
}
