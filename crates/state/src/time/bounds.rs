//! The rule that selects the state at a time, for both the history and an archive.
//!
//! If the recorded time has gone back, either the earlier times or the later ones are wrong, and no
//! member can know which. A recorded time is therefore trusted only if no other one contradicts it.

/// The fact that the cluster was at a revision or an index at a recorded time.
#[derive(Clone, Copy, Debug)]
struct Sample<P> {
    position: P,
    time: u64,
}

/// The positions that enclose the state at the start of one second. If they differ, that time is
/// ambiguous. A position is a revision or an index, and times are in seconds since 1970.
#[derive(Debug)]
pub struct Bounds<P> {
    wanted: u64,
    /// The highest time of all samples.
    time_max: u64,
    lower: Option<P>,
    upper: Option<Sample<P>>,
}

impl<P: Copy> Bounds<P> {
    /// Creates the bounds for the start of the second `wanted`, without any samples.
    #[must_use]
    pub fn new(wanted: u64) -> Self {
        Self { wanted, time_max: 0, lower: None, upper: None }
    }

    /// Adds the next sample in the order of the log: the cluster was at `position` at `time`.
    pub fn add(&mut self, position: P, time: u64) {
        // A sample behind an earlier one may come from a slow clock. As the lower bound, it could
        // include writes from after the wanted time.
        if self.time_max <= time && time < self.wanted {
            self.lower = Some(position);
        }
        self.time_max = self.time_max.max(time);

        // A sample ahead of a later one may come from a fast clock. As the upper bound, it could
        // exclude writes from before the wanted time.
        if self.upper.is_some_and(|upper| time < upper.time) {
            self.upper = None;
        }
        if self.upper.is_none() && self.wanted <= time {
            self.upper = Some(Sample { position, time });
        }
    }

    /// Returns the last position before the wanted time that is not behind an earlier sample.
    #[must_use]
    pub fn lower(&self) -> Option<P> {
        self.lower
    }

    /// Returns the first position from the wanted time on that is not ahead of a later sample.
    #[must_use]
    pub fn upper(&self) -> Option<P> {
        self.upper.map(|upper| upper.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the fewest and the most of these writes that may precede `wanted`.
    fn select(times: &[u64], wanted: u64) -> [usize; 2] {
        let mut bounds = Bounds::new(wanted);
        for (earlier_writes, &time) in times.iter().enumerate() {
            bounds.add(earlier_writes, time);
            bounds.add(earlier_writes + 1, time);
        }
        [bounds.lower().unwrap_or(0), bounds.upper().unwrap_or(times.len())]
    }

    /// Does the same as [`select`], by comparing each pair of writes.
    fn select_naively(times: &[u64], wanted: u64) -> [usize; 2] {
        let mut fewest = 0;
        let mut most = times.len();

        for (position, &time) in times.iter().enumerate() {
            let may_be_slow = times[..position].iter().any(|earlier| time < *earlier);
            if time < wanted && !may_be_slow {
                fewest = fewest.max(position + 1);
            }

            let may_be_fast = times[position..].iter().any(|later| *later < time);
            if wanted <= time && !may_be_fast {
                most = most.min(position);
            }
        }
        [fewest, most]
    }

    #[test]
    fn all_histories_of_six_writes_agree_with_a_naive_model() {
        const SECONDS: u64 = 5;

        for number in 0..SECONDS.pow(6) {
            let times = [0, 1, 2, 3, 4, 5].map(|digit| number / SECONDS.pow(digit) % SECONDS);
            for wanted in 0..=SECONDS {
                let [fewest, most] = select(&times, wanted);
                assert_eq!([fewest, most], select_naively(&times, wanted), "{wanted} in {times:?}");

                // The bounds contradict no recorded time, and times in order are never refused.
                assert!(times[..fewest].iter().all(|time| *time < wanted));
                assert!(times[most..].iter().all(|time| wanted <= *time));
                assert!(fewest == most || !times.is_sorted());
            }
        }
    }
}
