//! Reads the links, anchors and chapters of Markdown, with the parser that mdBook uses.

use std::collections::BTreeSet;
use std::ops::Range;

use pulldown_cmark::{Event, LinkType, Options, Parser, Tag, TagEnd};

use super::CONTENTS;

/// A relative link or image.
#[derive(Debug)]
pub(crate) struct Link {
    /// The position of the target in the text.
    pub(crate) range: Range<usize>,
    /// The target's path from the root, or `None` if it is outside the repository.
    pub(crate) path: Option<String>,
    pub(crate) anchor: Option<String>,
}

/// A page in the table of contents.
#[derive(Debug)]
pub(crate) struct Chapter {
    /// The heading above the page's row.
    pub(crate) part: String,
    pub(crate) title: String,
    pub(crate) path: String,
}

/// Returns the relative links in `text`, the content of `file`, in their order.
pub(crate) fn links(file: &str, text: &str) -> Vec<Link> {
    let parser = parse(text);
    let definitions = parser.reference_definitions().iter();
    let mut targets: Vec<_> =
        definitions.map(|(_, to)| (to.dest.to_string(), to.span.clone())).collect();
    for (event, span) in parser.into_offset_iter() {
        if let Event::Start(
            Tag::Link { link_type: LinkType::Inline, dest_url, .. }
            | Tag::Image { link_type: LinkType::Inline, dest_url, .. },
        ) = event
        {
            targets.push((dest_url.into_string(), span));
        }
    }
    targets.retain(|(target, _)| !target.contains("://") && !target.starts_with("mailto:"));
    let link = |(target, span): (String, Range<usize>)| {
        // A target with escapes differs from its source, and is reported as broken.
        let Some(at) = text[span.clone()].rfind(&target) else {
            return Link { range: span, path: None, anchor: None };
        };
        let mut parts = target.splitn(2, '#');
        Link {
            range: span.start + at..span.start + at + target.len(),
            path: resolve(file, parts.next().unwrap_or_default()),
            anchor: parts.next().map(str::to_owned),
        }
    };
    let mut links: Vec<Link> = targets.into_iter().map(link).collect();
    links.sort_by_key(|link| link.range.start);
    links
}

/// Returns the anchors of the headings, as mdBook and GitHub derive them.
pub(crate) fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut events = parse(text);
    while let Some(event) = events.next() {
        if let Event::Start(Tag::Heading { level, .. }) = event {
            let mut name = text_until(&mut events, TagEnd::Heading(level)).to_lowercase();
            name.retain(|c| c.is_alphanumeric() || " -_".contains(c));
            let name = name.replace(' ', "-");
            let mut anchor = name.clone();
            let mut repeats = 0;
            while !anchors.insert(anchor) {
                repeats += 1;
                anchor = format!("{name}-{repeats}");
            }
        }
    }
    anchors
}

/// Returns the pages of the table of contents: the links in the first column of its tables.
pub(crate) fn chapters(contents: &str) -> Vec<Chapter> {
    let mut chapters = Vec::new();
    let mut part = String::new();
    let mut is_first_cell = false;
    let mut events = parse(contents);
    while let Some(event) = events.next() {
        if let Event::Start(Tag::Heading { level, .. }) = event {
            part = text_until(&mut events, TagEnd::Heading(level));
        } else if let Event::Start(Tag::TableRow) | Event::End(TagEnd::TableCell) = event {
            is_first_cell = event == Event::Start(Tag::TableRow);
        } else if let Event::Start(Tag::Link { dest_url, .. }) = event
            && is_first_cell
            && let Some(path) = resolve(CONTENTS, &dest_url)
        {
            let title = text_until(&mut events, TagEnd::Link);
            chapters.push(Chapter { part: part.clone(), title, path });
        }
    }
    chapters
}

fn parse(text: &str) -> Parser<'_> {
    Parser::new_ext(text, Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES)
}

/// Returns the text before `end`, without its markup.
fn text_until(events: &mut Parser<'_>, end: TagEnd) -> String {
    let mut text = String::new();
    for event in events.take_while(|event| *event != Event::End(end)) {
        if let Event::Text(part) | Event::Code(part) = event {
            text.push_str(&part);
        }
    }
    text
}

/// Resolves `target` relative to `file`. Returns `None` if the result is outside the repository.
fn resolve(file: &str, target: &str) -> Option<String> {
    if target.is_empty() {
        return Some(file.to_owned());
    }
    if target.starts_with('/') {
        return None;
    }
    let mut parts: Vec<&str> = file.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}
