//! The rule that compares the costs of a row at two sizes. `tests/growth.rs` tests it.

/// The least processor time that is compared. An idle member's timers need up to that much.
pub(crate) const CPU_SECONDS_FLOOR: f64 = 0.005;
/// The least memory that is compared. A row can find that much in the allocator's free blocks.
pub(crate) const MEMORY_MIB_FLOOR: f64 = 4.0;

/// The work of a row at the larger size, compared with that at the usual size.
#[derive(Clone, Copy)]
pub(crate) enum Work {
    /// Ten times as much, such as a listing of all keys.
    Tenfold,
    /// The same requests on ten times the data, such as a fixed number of pages.
    Same,
    /// More than ten times as much, because the protocol demands it. The row is only reported.
    Exempt,
}

impl Work {
    /// Returns the largest factor by which a cost may grow.
    pub(crate) fn growth_max(self) -> Option<f64> {
        match self {
            Self::Tenfold => Some(20.0),
            Self::Same => Some(3.0),
            Self::Exempt => None,
        }
    }
}

/// The cost of a row in one process.
#[derive(Clone, Copy)]
pub(crate) struct Cost {
    pub(crate) cpu_seconds: f64,
    /// The peak of the anonymous memory, minus that at the start of the row.
    pub(crate) memory_mib: f64,
}

/// The costs of a row at one size.
#[derive(Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) member: Cost,
    /// The total time and the highest peak of the row's commands, if it has any.
    pub(crate) command: Option<Cost>,
}

/// The costs of a row in one run of its series at each size.
#[derive(Clone, Copy)]
pub(crate) struct Round {
    pub(crate) usual: Sample,
    pub(crate) large: Sample,
}

/// One quantity at both sizes.
#[derive(Clone, Copy)]
pub(crate) struct Figure {
    pub(crate) usual: f64,
    pub(crate) large: f64,
    floor: f64,
}

impl Figure {
    /// Returns the factor between the sizes. The floor replaces a usual cost that is too small to
    /// measure, so that noise is not multiplied.
    pub(crate) fn growth(&self) -> f64 {
        self.large / self.usual.max(self.floor)
    }

    pub(crate) fn is_excessive(&self, work: Work) -> bool {
        work.growth_max().is_some_and(|growth_max| growth_max < self.growth())
    }
}

/// Returns the time and the memory of the member, and then those of the command if there is one.
/// Each figure comes from the round with the median growth. `rounds` must not be empty.
pub(crate) fn figures(rounds: &[Round]) -> Vec<Figure> {
    let of_rounds = Vec::from_iter(rounds.iter().map(figures_of_round));

    let median = |column: usize| {
        let mut figures = Vec::from_iter(of_rounds.iter().map(|figures| figures[column]));
        figures.sort_by(|left, right| left.growth().total_cmp(&right.growth()));
        figures[figures.len() / 2]
    };
    (0..of_rounds[0].len()).map(median).collect()
}

fn figures_of_round(Round { usual, large }: &Round) -> Vec<Figure> {
    let of_process = |usual: Cost, large: Cost| {
        [
            Figure { usual: usual.cpu_seconds, large: large.cpu_seconds, floor: CPU_SECONDS_FLOOR },
            Figure { usual: usual.memory_mib, large: large.memory_mib, floor: MEMORY_MIB_FLOOR },
        ]
    };

    let mut figures = Vec::from(of_process(usual.member, large.member));
    if let (Some(usual), Some(large)) = (usual.command, large.command) {
        figures.extend(of_process(usual, large));
    }
    figures
}
