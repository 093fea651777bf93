//! Finds the function bodies that a patch changes.

use std::fs;
use std::ops::Range;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::copy::SourceCopy;
use super::patch::Mutant;
use super::switches::{Change, crate_root};

/// Returns the changed bodies. Returns `None` if the patch changes anything else or does not apply.
pub(crate) fn changes(copy: &SourceCopy, mutant: &Mutant, switch: usize) -> Option<Vec<Change>> {
    let read = || -> Option<Vec<String>> {
        mutant.files.iter().map(|file| fs::read_to_string(copy.root().join(file)).ok()).collect()
    };
    let before = read()?;
    let after = copy.apply(mutant).ok().and_then(|_patched| read())?;
    let mut changes = Vec::new();
    for ((file, before), after) in mutant.files.iter().zip(before).zip(after) {
        crate_root(file).filter(|library| copy.root().join(library).exists())?;
        for (offset, body) in compare(&before, &after)? {
            changes.push(Change { mutant: switch, file: file.clone(), offset, body: body.into() });
        }
    }
    Some(changes)
}

/// Returns the old offset and the new text of each changed body, if all other tokens are equal.
fn compare<'a>(before: &str, after: &'a str) -> Option<Vec<(usize, &'a str)>> {
    let mut old = Outline::default();
    let mut new = Outline::default();
    old.scan(before.parse().ok()?);
    new.scan(after.parse().ok()?);
    let pairs = old.bodies.into_iter().zip(new.bodies).map(|(old, new)| (old, &after[new]));
    let changed = pairs.filter(|(old, new)| before[old.clone()] != **new);
    (old.tokens == new.tokens).then(|| changed.map(|(old, new)| (old.start, new)).collect())
}

/// A source file, split into the bodies that can have a switch and the remaining tokens.
#[derive(Debug, Default)]
struct Outline {
    bodies: Vec<Range<usize>>,
    tokens: Vec<String>,
}

impl Outline {
    fn scan(&mut self, stream: TokenStream) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        for item in tokens.split_inclusive(|token| is_block(token) || is_punct(token, ';')) {
            for (position, token) in item.iter().enumerate() {
                let TokenTree::Group(group) = token else {
                    self.tokens.push(token.to_string());
                    continue;
                };
                self.tokens.push(format!("<{:?}>", group.delimiter()));
                if is_block(token) && is_switchable(&item[..position]) {
                    self.bodies.push(group.span().byte_range());
                } else {
                    self.scan(group.stream());
                }
                self.tokens.push("</>".to_owned());
            }
        }
    }
}

/// Returns whether the tokens before a block declare a function that can have a switch.
fn is_switchable(tokens: &[TokenTree]) -> bool {
    // The type of a function pointer has no name.
    let is_function = tokens.windows(2).any(
        |pair| matches!(pair, [TokenTree::Ident(keyword), TokenTree::Ident(_)] if keyword == "fn"),
    );
    // All branches of a function must return the same type behind `impl Trait`.
    let mut result = tokens.iter().skip_while(|token| !is_punct(token, '-'));
    is_function && !result.any(|token| token.to_string().contains("impl"))
}

fn is_block(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
// é
const LIMIT: u32 = 1;
struct Hook { call: fn(u8) -> u8 }
impl Named for fn() { const N: u8 = 2; }
trait Shape { fn sides(&self) -> [u8; 3]; fn area(&self) -> [u8; 3] { [4; 3] } }
mod inner { pub fn each(f: impl Fn() -> u8, g: impl Copy) { fn nested() -> u8 { 5 } } }
fn all() -> Option<impl Iterator<Item = u8>> { Some(0..6) }
";

    #[test]
    fn only_changes_inside_bodies_are_accepted() {
        let after = SOURCE.replace('4', "40").replace('5', "50").replace('é', "a comment");
        let offset = |text| SOURCE.find(text).unwrap();
        let expected = [
            (offset("{ [4"), "{ [40; 3] }"),
            (offset("{ fn nested"), "{ fn nested() -> u8 { 50 } }"),
        ];
        assert_eq!(compare(SOURCE, &after).unwrap(), expected);
        for (old, new) in [
            ("= 1", "= 7"),
            ("= 2", "= 7"),
            ("0..6", "0..7"),
            ("area(&self)", "area(self)"),
            ("mod inner {", "mod inner { fn new() {}"),
            ("{ 5 }", "{ 5"),
        ] {
            assert_eq!(compare(SOURCE, &SOURCE.replace(old, new)), None, "{new}");
        }
    }
}
