//! Classifies the lines of Rust sources as code, comments or tests.
//!
//! It relies on rustfmt's layout and does not parse.

/// Returns the part of a line before its comment. A `//` in a string also ends the code, unless it
/// follows a colon.
pub(super) fn code(line: &str) -> &str {
    let mut from = 0;
    while let Some(found) = line[from..].find("//") {
        let at = from + found;
        if !line[..at].ends_with(':') {
            return &line[..at];
        }
        from = at + 2;
    }
    line
}

/// Returns true if a file holds only tests or benchmarks.
pub(super) fn is_test_file(path: &str) -> bool {
    let folder = |name: &str| path.contains(&format!("/{name}/")) || path.starts_with(name);
    folder("tests") || folder("benches") || path.ends_with("/tests.rs")
}

/// Returns the number of code lines outside the file's test module.
pub(super) fn count_code(text: &str) -> usize {
    product_lines(text).len()
}

/// Returns the number and the code of each line outside the file's test module.
pub(super) fn product_lines(text: &str) -> Vec<(usize, &str)> {
    let mut lines = (1..).zip(text.lines()).peekable();
    let mut found = Vec::new();
    while let Some((number, line)) = lines.next() {
        let is_tests = line.starts_with("#[cfg(test)]")
            && lines.peek().is_some_and(|(_, next)| next.starts_with("mod "));
        if is_tests {
            // Code after the test module is included again.
            for (_, line) in lines.by_ref() {
                if line == "}" || line.ends_with(';') && line.starts_with("mod ") {
                    break;
                }
            }
        } else if !code(line).trim().is_empty() {
            found.push((number, code(line)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_no_code() {
        assert_eq!(code("let x = 1; // one"), "let x = 1; ");
        assert_eq!(code("/// docs"), "");
        assert_eq!(code("let u = \"http://a\"; // u"), "let u = \"http://a\"; ");
    }

    #[test]
    fn only_code_outside_tests_counts() {
        let text = "//! docs\n\nfn a() {\n    // why\n    b();\n}\n\
                    #[cfg(test)]\nmod tests {\n    fn c() {}\n}\nfn d() {}\n";
        assert_eq!(count_code(text), 4);
        assert_eq!(count_code("#[cfg(test)]\nmod tests;\nfn a() {}\n"), 1);
    }

    #[test]
    fn tests_have_their_folders() {
        assert!(is_test_file("crates/log/tests/crash.rs"));
        assert!(is_test_file("crates/log/benches/append.rs"));
        assert!(is_test_file("crates/log/src/tests.rs"));
        assert!(!is_test_file("crates/log/src/log.rs"));
    }
}
