//! A Markdown document as a web page, for a playground outside of the documentation site.
//!
//! The other documents and the pictures do not exist there. A link to one therefore names its file.

use pulldown_cmark::{Event, Options, Parser, Tag};

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>quorate</title>
<link rel="icon" href="icon.svg" type="image/svg+xml">
<link rel="stylesheet" href="style.css">
<body class="document">
<p><a href="./">Open the playground</a></p>
"#;

/// The HTML before and after the content of an element.
struct Markup {
    start: String,
    end: String,
}

impl Markup {
    fn element(name: &str) -> Self {
        Self { start: format!("<{name}>"), end: format!("</{name}>") }
    }
}

/// Returns the page for a document.
#[expect(clippy::wildcard_enum_match_arm, reason = "comments and extensions have no text to show")]
pub(crate) fn render(markdown: &str) -> String {
    let mut page = HEAD.to_owned();
    let mut ends = Vec::new();

    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        match event {
            Event::Start(tag) => {
                let Markup { start, end } = markup(&tag);
                page += &start;
                ends.push(end);
            }
            Event::End(_) => page.extend(ends.pop()),
            Event::Text(text) => page += &escape(&text),
            Event::Code(text) => page.extend(["<code>", &escape(&text), "</code>"]),
            Event::SoftBreak | Event::HardBreak => page.push('\n'),
            _ => {}
        }
    }
    page
}

#[expect(clippy::wildcard_enum_match_arm, reason = "any other element shows only its text")]
fn markup(tag: &Tag<'_>) -> Markup {
    match tag {
        Tag::Paragraph => Markup::element("p"),
        Tag::Heading { level, .. } => Markup::element(&level.to_string()),
        Tag::CodeBlock(_) => Markup::element("pre"),
        Tag::List(Some(_)) => Markup::element("ol"),
        Tag::List(None) => Markup::element("ul"),
        Tag::Item => Markup::element("li"),
        Tag::Table(_) => Markup::element("table"),
        Tag::TableHead | Tag::TableRow => Markup::element("tr"),
        Tag::TableCell => Markup::element("td"),
        Tag::Emphasis => Markup::element("em"),
        Tag::Strong => Markup::element("strong"),
        Tag::Link { dest_url, .. } => link(dest_url),
        Tag::Image { .. } => {
            Markup { start: "<span hidden>".to_owned(), end: "</span>".to_owned() }
        }
        _ => Markup::element("span"),
    }
}

fn link(target: &str) -> Markup {
    if target.contains("://") {
        return Markup {
            start: format!("<a href=\"{}\">", escape(target)),
            end: "</a>".to_owned(),
        };
    }

    let file = escape(target.split('#').next().unwrap_or_default());
    let end = if file.is_empty() { file } else { format!(" <small>({file})</small>") };
    Markup { start: String::new(), end }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}
