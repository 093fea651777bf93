//! The declaration of rows, and their execution.

use std::cell::Cell;

use futures_util::future::LocalBoxFuture;

use crate::lab::Lab;
use crate::support::Outcome;
use crate::verdict::{Sample, Work};

/// Rows that run in order on one member, so that they can share its data.
pub(crate) struct Series {
    /// The usual number of keys, jobs or other items.
    pub(crate) size: u64,
    rows: Vec<Row>,
}

impl Series {
    pub(crate) fn new(name: &str, size: u64, rows: impl IntoIterator<Item = Row>) -> Self {
        let qualify = |row: Row| Row { name: format!("{name}: {}", row.name), ..row };
        Self { size, rows: rows.into_iter().map(qualify).collect() }
    }

    /// Keeps the rows whose names contain one of `texts`, and the earlier rows that they need.
    /// Without a text, keeps all rows.
    pub(crate) fn select(mut self, texts: &[String]) -> Option<Self> {
        for row in &mut self.rows {
            row.is_reported = texts.is_empty() || texts.iter().any(|text| row.name.contains(text));
        }

        let last = self.rows.iter().rposition(|row| row.is_reported)?;
        self.rows.truncate(last + 1);
        self.rows.retain(|row| row.is_reported || row.is_needed);
        Some(self)
    }

    pub(crate) fn reported_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.is_reported)
    }

    /// Runs the rows on a new member, and returns the samples of the reported ones.
    pub(crate) async fn measure(&self, size: u64) -> Outcome<Vec<Sample>> {
        let mut lab = Lab::start(size).await?;
        let mut samples = Vec::new();

        for row in &self.rows {
            let measured = row.measure(&mut lab).await;
            let sample = measured.map_err(|error| format!("{}, at {size}: {error}", row.name))?;
            if row.is_reported {
                samples.push(sample);
            }
        }
        Ok(samples)
    }
}

/// One use of a feature, whose costs are compared between the two sizes.
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) work: Work,
    action: Box<dyn Action>,
    /// The number of times that the first run has [repeated](Lab::repeat) the row's action.
    pub(crate) repetitions: Cell<Option<u32>>,
    /// True if later rows rely on the data that this one leaves.
    is_needed: bool,
    is_reported: bool,
}

impl Row {
    pub(crate) fn new(
        name: &str,
        work: Work,
        action: impl AsyncFn(&mut Lab) -> Outcome<()> + 'static,
    ) -> Self {
        let action = Box::new(action);
        Self {
            name: name.into(),
            work,
            action,
            repetitions: Cell::new(None),
            is_needed: false,
            is_reported: true,
        }
    }

    /// Returns the row of a cheap action, which it [repeats](Lab::repeat).
    pub(crate) fn repeated(
        name: &str,
        work: Work,
        action: impl AsyncFn(&mut Lab) -> Outcome<()> + 'static,
    ) -> Self {
        Self::new(name, work, async move |lab| lab.repeat(&action).await)
    }

    /// Returns the row of a repeatable command.
    pub(crate) fn command(line: &'static str, work: Work) -> Self {
        Self::repeated(line, work, async move |lab| lab.run(line).await)
    }

    /// Returns the row of a command that handles all items, and cannot be repeated.
    pub(crate) fn command_once(line: &'static str) -> Self {
        Self::new(line, Work::Tenfold, async move |lab| lab.run(line).await)
    }

    /// Returns the row of a `GET` request.
    pub(crate) fn page(path: &'static str, work: Work) -> Self {
        Self::repeated(path, work, async move |lab| lab.get(path).await.map(drop))
    }

    /// Makes the row also run if only a later one is selected.
    pub(crate) fn needed(self) -> Self {
        Self { is_needed: true, ..self }
    }

    async fn measure(&self, lab: &mut Lab) -> Outcome<Sample> {
        lab.repetitions = self.repetitions.get();
        self.action.run(lab).await?;
        self.repetitions.set(lab.repetitions);

        lab.end().await
    }
}

/// An asynchronous function in a form that can be boxed.
trait Action {
    fn run<'a>(&'a self, lab: &'a mut Lab) -> LocalBoxFuture<'a, Outcome<()>>;
}

impl<F: AsyncFn(&mut Lab) -> Outcome<()>> Action for F {
    fn run<'a>(&'a self, lab: &'a mut Lab) -> LocalBoxFuture<'a, Outcome<()>> {
        Box::pin(self(lab))
    }
}
