//! The combined resource usage of a set of nodes.

use std::ops::{AddAssign, SubAssign};

use super::page::Row;

/// The total and used resources of a set of schedulable nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// In millicores.
    pub cpu_used: u128,
    /// In millicores.
    pub cpu_total: u128,
    /// In bytes.
    pub memory_used: u128,
    /// In bytes.
    pub memory_total: u128,
}

impl Load {
    /// Returns the load of one node, or zero if the node is not schedulable.
    pub(super) fn from_row(row: &Row) -> Self {
        if !row.schedulable {
            return Self::default();
        }
        let used = |share: super::Amount| u128::from(share.total - share.free.min(share.total));
        Self {
            cpu_used: used(row.cpu_millis),
            cpu_total: row.cpu_millis.total.into(),
            memory_used: used(row.memory_bytes),
            memory_total: row.memory_bytes.total.into(),
        }
    }

    /// Returns the CPU utilization in thousandths, or 0 if there is no capacity.
    #[must_use]
    pub fn cpu_permille(&self) -> u64 {
        permille(self.cpu_used, self.cpu_total)
    }

    /// Returns the memory utilization in thousandths, or 0 if there is no capacity.
    #[must_use]
    pub fn memory_permille(&self) -> u64 {
        permille(self.memory_used, self.memory_total)
    }
}

fn permille(used: u128, all: u128) -> u64 {
    (used * 1000).checked_div(all).unwrap_or(0) as u64
}

impl AddAssign for Load {
    fn add_assign(&mut self, more: Self) {
        self.cpu_used += more.cpu_used;
        self.cpu_total += more.cpu_total;
        self.memory_used += more.memory_used;
        self.memory_total += more.memory_total;
    }
}

impl SubAssign for Load {
    fn sub_assign(&mut self, less: Self) {
        self.cpu_used -= less.cpu_used;
        self.cpu_total -= less.cpu_total;
        self.memory_used -= less.memory_used;
        self.memory_total -= less.memory_total;
    }
}
