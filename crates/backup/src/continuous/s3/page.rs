//! The check of one page of a listing, before the library parses it.
//!
//! The library takes any XML for an empty page, and rejects a whole page for one unusual name.

use object_store::path::Path;

/// Returns a page without its unusual names. Returns `None` unless it is a valid page.
pub(super) fn clean(page: &str) -> Option<String> {
    let is_whole = page.contains("</ListBucketResult>");
    let is_truncated = text_of(page, "IsTruncated") == Some("true");
    let has_token = text_of(page, "NextContinuationToken").is_some_and(|token| !token.is_empty());
    if !is_whole || (is_truncated && !has_token) {
        return None;
    }

    let page = remove_unusual(page, "Contents", "Key");
    Some(remove_unusual(&page, "CommonPrefixes", "Prefix"))
}

/// Removes each `element` whose `field` has an unusual path. XML escapes `<`, so no name has a tag.
fn remove_unusual(page: &str, element: &str, field: &str) -> String {
    let start = format!("<{element}>");
    let end = format!("</{element}>");

    let mut kept = String::with_capacity(page.len());
    for piece in page.split_inclusive(&end) {
        match piece.split_once(&start) {
            Some((before, entry)) if text_of(entry, field).is_some_and(is_unusual) => {
                kept.push_str(before);
            }
            Some(_) | None => kept.push_str(piece),
        }
    }
    kept
}

/// Returns true if the library may reject a path, which is still escaped. No leader writes one.
fn is_unusual(path: &str) -> bool {
    let Ok(path) = Path::parse(path) else { return true };

    // An escape may stand for a control character, and the parser may trim spaces around `..`.
    let name = path.filename().unwrap_or_default();
    name.bytes().any(|byte| byte == b'&' || !byte.is_ascii_graphic())
}

/// Returns the content of the first element with this name.
fn text_of<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{element}>"))?;
    let (text, _) = rest.split_once(&format!("</{element}>"))?;
    Some(text)
}
