//! Membership changes, joining and rejoining a cluster, and the metadata of members.

use bytes::Bytes;

const VERSION: u8 = 1;

/// The metadata of a member, stored as its context in a membership entry.
///
/// The encoding is a version byte (1), a byte for `is_to_vote` (0 or 1), and the URLs separated by
/// line feeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Context {
    /// The peer URLs.
    pub(crate) urls: Vec<String>,
    /// If true, the member is promoted as soon as it has caught up.
    pub(crate) is_to_vote: bool,
}

impl Context {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION, u8::from(self.is_to_vote)];
        out.extend_from_slice(self.urls.join("\n").as_bytes());
        out.into()
    }

    /// Returns `None` if the bytes are malformed or have an unknown version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let [VERSION, is_to_vote @ (0 | 1), urls @ ..] = bytes else { return None };
        let urls = std::str::from_utf8(urls).ok()?;
        let urls = urls.split('\n').filter(|url| !url.is_empty()).map(str::to_owned).collect();
        Some(Self { urls, is_to_vote: *is_to_vote == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_survives_its_encoding() {
        let urls = ["http://a:1", "http://b:2"].map(str::to_owned);
        for context in [
            Context::default(),
            Context { urls: urls.to_vec(), is_to_vote: true },
            Context { urls: urls[..1].to_vec(), is_to_vote: false },
        ] {
            assert_eq!(Context::decode(&context.encode()), Some(context));
        }
        for bad in [&b""[..], b"\x01", b"\x02\x00", b"\x01\x02", b"\x01\x00\xff"] {
            assert_eq!(Context::decode(bad), None);
        }
    }
}
