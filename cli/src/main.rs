//! The `minijob` binary.

fn main() -> std::process::ExitCode {
    minijob::main()
}
