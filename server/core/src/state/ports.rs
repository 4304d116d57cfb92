//! The host ports in use on a node.

use std::fmt;

use imbl::OrdSet;

/// First dynamic host port. The range lies above common service ports and below the kernel's ephemeral range.
pub const DYNAMIC_PORT_FIRST: u16 = 20_000;
/// Last dynamic host port, inclusive.
pub const DYNAMIC_PORT_LAST: u16 = 32_000;

/// The set of used ports, with a running count of those in the dynamic range.
#[derive(Clone, Default)]
pub struct Ports {
    taken: OrdSet<u16>,
    dynamic: u32,
}

impl Ports {
    /// Marks a port as used. Does nothing if it already is.
    pub fn insert(&mut self, port: u16) {
        let new = self.taken.insert(port).is_none();
        self.dynamic += u32::from(new && is_dynamic(port));
    }

    /// Frees a port. Does nothing if it is already free.
    pub fn remove(&mut self, port: u16) {
        let was_taken = self.taken.remove(&port).is_some();
        self.dynamic -= u32::from(was_taken && is_dynamic(port));
    }

    /// Returns whether a port is in use.
    #[must_use]
    pub fn contains(&self, port: u16) -> bool {
        self.taken.contains(&port)
    }

    /// Returns the used ports in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.taken.iter().copied()
    }

    /// Returns the number of free ports in the dynamic range.
    #[must_use]
    pub const fn free_dynamic(&self) -> u32 {
        (DYNAMIC_PORT_LAST - DYNAMIC_PORT_FIRST) as u32 + 1 - self.dynamic
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.taken.fmt(f)
    }
}

const fn is_dynamic(port: u16) -> bool {
    port >= DYNAMIC_PORT_FIRST && port <= DYNAMIC_PORT_LAST
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dynamic_ports_are_counted_and_only_once() {
        let mut ports = Ports::default();
        let all = ports.free_dynamic();
        for port in [80, DYNAMIC_PORT_FIRST, DYNAMIC_PORT_FIRST, DYNAMIC_PORT_LAST, DYNAMIC_PORT_LAST + 1] {
            ports.insert(port);
        }
        assert_eq!(ports.free_dynamic(), all - 2);
        for port in [80, DYNAMIC_PORT_FIRST, DYNAMIC_PORT_FIRST] {
            ports.remove(port);
        }
        assert_eq!(ports.free_dynamic(), all - 1);
        assert_eq!(ports.iter().collect::<Vec<_>>(), [DYNAMIC_PORT_LAST, DYNAMIC_PORT_LAST + 1]);
    }
}
