//! Links the unoptimized binary at a fixed address.
//!
//! The tests start it thousands of times, and relocating such a large program triples the cost of a start. A release
//! binary stays position-independent.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);
    if is("PROFILE", "debug") && is("TARGET", "x86_64-unknown-linux-gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
