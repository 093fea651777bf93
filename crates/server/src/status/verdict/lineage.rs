//! The one comparison that tells separate clusters apart.

use super::{Check, Finding, Severity};
use crate::status::model::{Member, Role, Status};

/// The remedy of each finding about separate clusters.
const REMEDY: &str = "If they should be one, see docs/recovering/repair.md#split-cluster.";

/// The part of a member's status that shows to which cluster it belongs. The ids are hexadecimal.
#[derive(Clone, Debug, Default)]
pub struct Lineage {
    /// The id of the cluster.
    pub cluster: String,
    /// The id of the log's history, unless the member has no data or is an etcd.
    pub history: Option<String>,
    /// True if the member has no log, and so cannot serve any cluster.
    pub is_empty: bool,
    /// The member's id.
    pub id: String,
    /// The name that the member gives itself, if the status has it.
    pub name: Option<String>,
    /// The id that the member has chosen at its start, if the status has it.
    pub run_id: Option<String>,
    /// The current term, if the member leads in it.
    pub leader_term: Option<u64>,
}

impl Lineage {
    /// Returns the lineage in the `status` of a member.
    #[must_use]
    pub fn of(member: &Member, status: &Status) -> Self {
        Self {
            cluster: status.cluster.clone(),
            history: status.history.clone(),
            is_empty: status.has_empty_log(),
            id: member.id.clone(),
            name: Some(status.name.clone()).filter(|name| !name.is_empty()),
            run_id: status.run_id.clone(),
            leader_term: (status.role == Role::Leader).then_some(status.term),
        }
    }

    /// Returns the reason why `other` cannot belong to the same cluster, if any.
    #[must_use]
    pub fn conflict(&self, other: &Self) -> Option<String> {
        if self.cluster != other.cluster {
            // An empty member has only the id from its settings. The verdict tells it to join.
            let reason = format!("their cluster ids are {} and {}", self.cluster, other.cluster);
            return (self.is_empty == other.is_empty).then_some(reason);
        }

        if let (Some(own_history), Some(other_history)) = (&self.history, &other.history)
            && own_history != other_history
        {
            return Some(format!("their histories are {own_history} and {other_history}"));
        }

        // One member may respond at two URLs, but only from one process.
        if self.id == other.id {
            return self.find_copy(other);
        }

        // A term has at most one leader (§5.2). A deposed leader has an earlier term.
        let term = self.leader_term?;
        (other.leader_term == Some(term)).then(|| format!("both lead in term {term}"))
    }

    /// Returns the sign that `other` runs on a copy of this member's directory, if any.
    fn find_copy(&self, other: &Self) -> Option<String> {
        if let (Some(own_name), Some(other_name)) = (&self.name, &other.name)
            && own_name != other_name
        {
            return Some(format!("{own_name} and {other_name} both run as member {}", self.id));
        }

        let is_other_process = self.run_id.as_ref()? != other.run_id.as_ref()?;
        is_other_process.then(|| format!("two processes run as member {}", self.id))
    }
}

impl Finding {
    /// Creates the finding that two members or endpoints have a [`Lineage::conflict`].
    pub(super) fn of_split(first: &str, second: &str, reason: &str) -> Self {
        let cause = format!("{first} and {second} belong to separate clusters: {reason}.");
        Self::new(Check::Members, Severity::Failure, cause, REMEDY)
    }

    pub(super) fn is_split(&self) -> bool {
        self.remedy == REMEDY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_conflict_has_its_reason() {
        let leader = Lineage {
            cluster: "7".into(),
            history: Some("a".into()),
            is_empty: false,
            id: "1".into(),
            name: Some("n1".into()),
            run_id: Some("f".into()),
            leader_term: Some(2),
        };
        let conflict = |change: fn(&mut Lineage)| {
            let mut other = leader.clone();
            change(&mut other);
            leader.conflict(&other).unwrap_or_default()
        };

        assert_eq!(conflict(|other| other.cluster = "8".into()), "their cluster ids are 7 and 8");
        assert_eq!(
            conflict(|other| other.history = Some("b".into())),
            "their histories are a and b"
        );
        assert_eq!(
            conflict(|other| other.name = Some("n2".into())),
            "n1 and n2 both run as member 1"
        );
        assert_eq!(
            conflict(|other| other.run_id = Some("e".into())),
            "two processes run as member 1"
        );
        assert_eq!(conflict(|other| other.id = "2".into()), "both lead in term 2");

        assert_eq!(conflict(|_| {}), "", "a member may have two URLs");
        assert_eq!(conflict(|other| other.history = None), "");
        assert_eq!(conflict(|other| other.name = None), "");
        assert_eq!(conflict(|other| other.run_id = None), "");

        let deposed = Lineage { id: "2".into(), leader_term: Some(1), ..leader.clone() };
        assert_eq!(leader.conflict(&deposed), None);
    }
}
