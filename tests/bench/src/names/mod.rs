//! The targets of service names, on hosts that are network namespaces. Needs root.

mod availability;
mod scale;
mod speed;

use crate::{Benchmark, Options, Result, wait};

pub(crate) const PARTS: [(&str, Benchmark); 4] = [
    ("names-failures", availability::failures),
    ("names-move", availability::moves),
    ("names-speed", speed::run),
    ("names-scale", scale::run),
];

pub(crate) fn run(options: &Options) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err("this benchmark needs root, because its hosts are network namespaces".into());
    }
    for (name, part) in PARTS {
        if options.only.is_empty() || options.only.iter().any(|selected| selected == name) {
            println!("### {name}\n");
            part(options)?;
            println!();
            wait::sleep(std::time::Duration::ZERO)?;
        }
    }
    Ok(())
}

/// Returns the milliseconds between two times of the probe's clock.
fn millis(from: u64, to: u64) -> f64 {
    (to as f64 - from as f64) / 1e3
}

/// Returns the first time in a file to which a health check appends `probe now`.
fn first_time(file: &std::path::Path) -> Result<u64> {
    Ok(std::fs::read_to_string(file)?.lines().next().unwrap_or_default().parse()?)
}
