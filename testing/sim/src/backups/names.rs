//! The meaning of the paths in an archive (`docs/internals/archive.md`).

use std::ops::RangeInclusive;

pub(super) const MANIFEST: &str = ".manifest";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Checkpoint,
    Segment,
    Values,
}

/// The path of a folder, of its manifest, or of an object in it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Name<'a> {
    pub(super) archive: &'a str,
    /// The path of the folder, including the archive.
    pub(super) folder: &'a str,
    /// The name of the folder without its tag, as a manifest has it.
    pub(super) stem: &'a str,
    pub(super) term: &'a str,
    pub(super) kind: Kind,
    pub(super) index: u64,
    pub(super) is_manifest: bool,
    /// The name within the folder, which may be empty.
    object: &'a str,
}

impl<'a> Name<'a> {
    /// Parses a path that a leader has written.
    pub(super) fn of(path: &'a str) -> Self {
        Self::parse(path).expect("the path has the documented form")
    }

    pub(super) fn parse(path: &'a str) -> Option<Self> {
        let (archive, rest) = path.trim_end_matches(MANIFEST).split_once('/')?;
        let (tagged, object) = rest.split_once('/').unwrap_or((rest, ""));
        let (stem, _) = tagged.rsplit_once('-')?;

        let mut fields = stem.split('-');
        Some(Self {
            archive,
            folder: &path[..archive.len() + 1 + tagged.len()],
            stem,
            term: fields.next()?,
            kind: match fields.next()? {
                "checkpoint" => Kind::Checkpoint,
                "log" => Kind::Segment,
                "values" => Kind::Values,
                _ => return None,
            },
            index: fields.next()?.parse().ok()?,
            is_manifest: path.ends_with(MANIFEST),
            object,
        })
    }

    /// Returns the entries of a log object.
    pub(super) fn entries(self) -> Option<RangeInclusive<u64>> {
        let mut fields = self.object.split('-');
        let first = fields.next()?.parse().ok()?;
        let last = fields.next()?.parse().ok()?;
        Some(first..=last)
    }
}
