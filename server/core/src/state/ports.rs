//! The host ports in use on a node.

use std::fmt;

use imbl::OrdMap;

/// The static ports that allocations reserve, and the dynamic ports that the agent has reported.
///
/// Each port has a count of its holders. There can be two, because an agent may choose a dynamic port before it
/// receives an allocation with the same static port, and because its reports arrive one at a time.
#[derive(Clone, Default)]
pub struct Ports(OrdMap<u16, u32>);

impl Ports {
    /// Adds a holder of a port.
    pub fn insert(&mut self, port: u16) {
        *self.0.entry(port).or_insert(0) += 1;
    }

    /// Removes one holder of a port. Does nothing if the port is free.
    pub fn remove(&mut self, port: u16) {
        if let Some(holders) = self.0.remove(&port).filter(|holders| *holders > 1) {
            self.0.insert(port, holders - 1);
        }
    }

    /// Returns whether a port is in use.
    #[must_use]
    pub fn contains(&self, port: u16) -> bool {
        self.0.contains_key(&port)
    }

    /// Returns the used ports in ascending order, once for each holder.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|(port, holders)| std::iter::repeat_n(*port, *holders as usize))
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_in_use_until_its_last_holder_is_removed() {
        let mut ports = Ports::default();
        [25_000, 80, 25_000].into_iter().for_each(|port| ports.insert(port));
        assert_eq!(ports.iter().collect::<Vec<_>>(), [80, 25_000, 25_000]);
        ports.remove(25_000);
        assert!(ports.contains(25_000));
        ports.remove(25_000);
        ports.remove(25_000);
        assert_eq!(ports.iter().collect::<Vec<_>>(), [80]);
    }
}
