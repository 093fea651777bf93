//! The ids by which `topic purge` and `topic redrive` select messages.
//!
//! **Invariant:** an empty list selects nothing, because it is what a failed program leaves in a
//! pipe.

use clap::Args;

use crate::cli::failure::Failure;
use crate::cli::input;

/// The number of characters of an invalid id that an error shows.
const SHOWN_CHARS_MAX: usize = 40;

#[derive(Args, Debug)]
pub(super) struct Ids {
    /// Select the message with this id; may be repeated
    #[arg(long = "id", value_name = "ID")]
    listed: Vec<u64>,

    /// Read up to 10,000 ids from standard input; an empty list selects nothing
    #[arg(long = "ids", value_name = "-", value_parser = parse_dash, conflicts_with = "listed")]
    input: Option<StandardInput>,
}

/// The only value of `--ids`.
#[derive(Clone, Copy, Debug)]
struct StandardInput;

impl Ids {
    /// Returns the ids, or `None` if the command has neither flag.
    pub(super) fn read(&self) -> Result<Option<Vec<u64>>, Failure> {
        if self.input.is_some() {
            return parse(&input::text("the ids")?).map(Some);
        }

        Ok((!self.listed.is_empty()).then(|| self.listed.clone()))
    }
}

fn parse_dash(text: &str) -> Result<StandardInput, &'static str> {
    if text == "-" { Ok(StandardInput) } else { Err("use --ids - < FILE, or --id 7 --id 9") }
}

/// Parses ids that whitespace separates.
fn parse(text: &str) -> Result<Vec<u64>, Failure> {
    let invalid = |word: &str| {
        Failure::new(format!(
            "standard input has '{word:.SHOWN_CHARS_MAX$}', which is not an id, so nothing was \
             changed; pass one number on each line, as in: quorate peek TOPIC --lines | jq .id"
        ))
    };

    text.split_whitespace().map(|word| word.parse().map_err(|_| invalid(word))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_input_has_only_numbers() {
        for (text, ids) in [("", &[][..]), (" \n", &[]), ("7", &[7]), ("7\n\n9 11\n", &[7, 9, 11])]
        {
            assert_eq!(parse(text).unwrap(), ids);
        }

        for word in ["null", "-1", "7,9", "\"7\"", "--id", "1.5"] {
            let error = parse(&format!("7\n{word}\n")).unwrap_err().to_string();
            assert!(error.contains(&format!("'{word}'")), "{error}");
        }
    }
}
