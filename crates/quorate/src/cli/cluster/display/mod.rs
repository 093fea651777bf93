//! `status --watch`: a live terminal display of the cluster.
//!
//! The command polls `GET /cluster` on one member and fails over to the others. [`model`] derives
//! the display state from the samples, and [`view`] draws it. Only [`mod@run`] uses the terminal,
//! the network and the clock.

mod model;
mod run;
mod view;

pub(super) use run::run;
