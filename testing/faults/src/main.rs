//! The program behind `cargo xtask faults`.

fn main() -> std::process::ExitCode {
    quorate_faults::main()
}
