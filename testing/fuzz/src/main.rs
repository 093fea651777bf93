//! The fuzz targets, as one program (`testing/fuzz/README.md`). `cargo xtask fuzz` builds and runs
//! it.
//!
//! A target reports a fault by a panic. The [`allocator`] limits its memory.
#![cfg_attr(feature = "libfuzzer", no_main)]

mod allocator;
mod corpus;
#[cfg(feature = "libfuzzer")]
mod libfuzzer;
mod member;
mod repair;
mod state;
mod targets;

use std::io::{self, Write};
use std::path::Path;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};

use crate::targets::Target;

const USAGE: &str = "use one of these commands:
  quorate-fuzz replay TARGET        run the seeds and the saved corpus
  quorate-fuzz run TARGET FILE      run one input
  quorate-fuzz unpack TARGET DIR    write the seeds and the saved corpus to DIR
  quorate-fuzz pack TARGET DIR      replace the saved corpus with the files in DIR";

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["replay", name] => replay(Target::named(name)?),
        ["run", name, file] => {
            let input = fs::read(file).with_context(|| format!("cannot read {file}"))?;
            let is_accepted = (Target::named(name)?.run)(&input);
            Ok(writeln!(io::stdout(), "{}", if is_accepted { "accepted" } else { "rejected" })?)
        }
        ["unpack", name, directory] => corpus::unpack(Target::named(name)?, Path::new(directory)),
        ["pack", name, directory] => corpus::pack(Target::named(name)?, Path::new(directory)),
        _ => bail!(USAGE),
    }
}

/// Runs the seeds and the saved corpus. The last line of the output names the input that failed.
fn replay(target: &Target) -> Result<()> {
    for seed in (target.seeds)() {
        writeln!(io::stdout(), "{}", corpus::file_name(&seed))?;
        ensure!((target.run)(&seed), "a seed was rejected; adapt the target to the new format");
    }
    let mut accepted = 0;
    let inputs = corpus::load(target)?;
    for input in &inputs {
        writeln!(io::stdout(), "{}", corpus::file_name(input))?;
        accepted += usize::from((target.run)(input));
    }
    writeln!(io::stdout(), "{accepted} of {} inputs were accepted", inputs.len())?;
    ensure!(
        (1..inputs.len()).contains(&accepted),
        "the corpus needs valid and invalid inputs; run 'cargo xtask fuzz {} --save'",
        target.name
    );
    Ok(())
}
