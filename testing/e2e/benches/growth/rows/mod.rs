//! The rows of all features.
//!
//! A row names its work, and uses [`crate::lab::Lab::size`] items. If it needs less than a tenth of
//! a second at the usual size, it should [repeat](crate::lab::Lab::repeat) its action.

mod jobs;
mod keys;
mod leases;
mod locks;
mod snapshots;
mod users;
mod watches;
mod writes;

use crate::series::Series;

pub(crate) fn all() -> Vec<Series> {
    let features = [
        keys::series,
        writes::series,
        snapshots::series,
        watches::series,
        leases::series,
        locks::series,
        users::series,
        jobs::series,
    ];
    features.into_iter().flat_map(|series| series()).collect()
}
