//! Process metrics from `/proc`, under the standard Prometheus names.

use std::fmt::{self, Write};
use std::fs;

/// Writes the resident memory and the number of open file descriptors. Omits values that cannot be read.
pub(super) fn encode(out: &mut String) -> fmt::Result {
    if let Some(bytes) = resident_bytes() {
        gauge(out, "process_resident_memory_bytes", "Resident memory", bytes)?;
    }
    if let Some(count) = open_descriptors() {
        gauge(out, "process_open_fds", "Open file descriptors", count)?;
    }
    Ok(())
}

fn gauge(out: &mut String, name: &str, help: &str, value: u64) -> fmt::Result {
    writeln!(out, "# HELP {name} {help}.\n# TYPE {name} gauge\n{name} {value}")
}

fn resident_bytes() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

fn open_descriptors() -> Option<u64> {
    // Subtract the descriptor that is used to read the directory.
    fs::read_dir("/proc/self/fd").ok().map(|entries| (entries.count() as u64).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_memory_and_open_descriptors() {
        let mut out = String::new();
        encode(&mut out).expect("writing to a string cannot fail");
        let value = |name: &str| {
            let line = out.lines().find(|line| line.starts_with(name)).expect(name);
            line.rsplit(' ').next().and_then(|number| number.parse::<u64>().ok()).expect("a number")
        };
        assert!(value("process_resident_memory_bytes ") > 1 << 20);
        assert!(value("process_open_fds ") >= 3);
    }
}
