//! The entry points for libFuzzer.

use std::sync::LazyLock;
use std::{env, process};

use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use prost::encoding::encode_varint;

use crate::targets::Target;

/// The exponents of the powers of two near which numbers overflow or meet a limit.
const EXPONENTS: [u32; 8] = [1, 28, 31, 32, 60, 62, 63, 64];

/// The target to fuzz. If the variable is not set, the program runs a command instead.
static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let Ok(name) = env::var("QUORATE_FUZZ_TARGET") else {
        crate::main().expect("the command succeeds");
        process::exit(0);
    };
    Target::named(&name).expect("the target exists")
});

fuzz_target!(init: LazyLock::force(&TARGET), |input: &[u8]| {
    (TARGET.run)(input);
});

// libFuzzer's own mutations rarely produce an extreme number in an otherwise valid input.
fuzz_mutator!(|buffer: &mut [u8], size: usize, size_max: usize, seed: u32| {
    let mut seed = seed as usize;
    let mut draw = |count: usize| {
        let choice = seed % count;
        seed /= count;
        choice
    };
    if size == 0 || draw(4) != 0 {
        return fuzzer_mutate(buffer, size, size_max);
    }
    let number = 2_u64.wrapping_pow(EXPONENTS[draw(EXPONENTS.len())]).wrapping_sub(draw(3) as u64);
    let mut input = buffer[..size].to_vec();
    let position = draw(size);
    match draw(5) {
        0 => drop(input.splice(position..=position, number.to_string().into_bytes())),
        words @ (1 | 2) => {
            let end = size.min(position + 4 * words);
            input[position..end].copy_from_slice(&number.to_le_bytes()[..end - position]);
        }
        _ => replace_varint(&mut input, position, number),
    }
    input.truncate(size_max);
    buffer[..input.len()].copy_from_slice(&input);
    input.len()
});

/// Replaces one byte with a varint, and extends the protobuf fields that seem to enclose it.
fn replace_varint(input: &mut Vec<u8>, position: usize, number: u64) {
    let mut varint = Vec::new();
    encode_varint(number, &mut varint);
    for index in 1..position {
        let key = input[index - 1];
        let length = usize::from(input[index]);
        if (8..0x80).contains(&key) && key % 8 == 2 && position <= index + length {
            input[index] = u8::try_from(length + varint.len() - 1).unwrap_or(input[index]);
        }
    }
    input.splice(position..=position, varint);
}
