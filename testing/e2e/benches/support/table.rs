//! A Markdown table that compares the servers.

use super::statistics::median;
use super::{Outcome, Server, print_line};

/// A table of medians, with one row per measurement.
pub(crate) struct Table {
    servers: Vec<&'static str>,
    rows: Vec<(String, Vec<Vec<f64>>)>,
}

impl Table {
    pub(crate) fn new(servers: &[Server]) -> Self {
        Self { servers: servers.iter().map(Server::name).collect(), rows: Vec::new() }
    }

    pub(crate) fn add(&mut self, what: &str, server: &Server, figures: &[f64]) {
        let column = self.servers.iter().position(|name| *name == server.name());
        let row = self.rows.iter().position(|(known, _)| *known == what);
        let row = row.unwrap_or_else(|| {
            self.rows.push((what.to_owned(), vec![Vec::new(); self.servers.len()]));
            self.rows.len() - 1
        });
        if let Some(column) = column {
            self.rows[row].1[column].extend(figures);
        }
    }

    pub(crate) fn print(&self) -> Outcome<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        print_line(&format!("\n| median | {} | ratio |", self.servers.join(" | ")))?;
        print_line(&format!("|---|{}---|", "---|".repeat(self.servers.len())))?;
        for (what, figures) in &self.rows {
            let figures: Vec<_> = figures.iter().map(|figures| median(figures)).collect();
            let columns: Vec<_> = figures.iter().map(|figure| format!("{figure:.2}")).collect();
            let ratio = match figures[..] {
                [etcd, quorate] => format!("{:.3}", quorate / etcd),
                _ => String::new(),
            };
            print_line(&format!("| {what} | {} | {ratio} |", columns.join(" | ")))?;
        }
        Ok(())
    }
}
