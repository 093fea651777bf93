//! `cargo sim profiles`: lists the profiles, fault kinds and checkers.

use quorate_sim::{Checker, Kind, Profile};

const HEAD: &str = "\
Profiles, for cargo sim run --profile NAME. Each fault kind is also a profile, which injects only
that kind, at the maximum rate.

";

/// Returns the output of the command.
pub(crate) fn text() -> String {
    let mut text = HEAD.to_owned();
    let profiles = [
        Profile::Standard,
        Profile::Mixed,
        Profile::Calm,
        Profile::Storm,
        Profile::Leases,
        Profile::LeaseDrift,
        Profile::Coordination,
        Profile::Jobs,
        Profile::Values,
        Profile::Priorities,
        Profile::OnDisk,
        Profile::Backup,
        Profile::Space,
    ];
    for profile in profiles {
        text += &line(&profile.name(), about(profile));
    }

    text += "\nKinds of faults:\n\n";
    for kind in Kind::ALL {
        text += &line(kind.name(), kind.about());
    }

    text += "\nCheckers (a run fails at the first violation):\n\n";
    for checker in Checker::ALL {
        text += &line(checker.name(), checker.about());
    }

    text
}

fn line(name: &str, about: &str) -> String {
    format!("  {name:<22} {}\n", about.trim())
}

const fn about(profile: Profile) -> &'static str {
    match profile {
        Profile::Standard => "five members, random fault kinds at random rates",
        Profile::Mixed => "like standard, with one to seven members",
        Profile::Calm => "no faults at all",
        Profile::Storm => "all fault kinds at their maximum rates",
        Profile::Leases => "lease reads, with clock drift up to the configured limit",
        Profile::LeaseDrift => "lease reads, with drift above the limit; causes stale reads",
        Profile::Coordination => "like standard, but every run has watchers, leases and locks",
        Profile::Jobs => "like coordination, with all operations on topics and a wrong wall clock",
        Profile::Space => "only the quota and the throttle, in members with little memory",
        Profile::Backup => "only the continuous backup: its target, its clocks and its restores",
        Profile::Values => "like standard, with values in tiny files that are often damaged",
        Profile::Priorities => "like standard, with three to five members and leader priorities",
        Profile::OnDisk => "like standard, with a state on disk instead of the server's state",
        Profile::Only(kind) => kind.about(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_profile_is_listed() {
        let text = text();
        for name in Profile::names() {
            assert!(text.contains(&format!("\n  {name} ")), "{name} is missing in:\n{text}");
        }
    }
}
