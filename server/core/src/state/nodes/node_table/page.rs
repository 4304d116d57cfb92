//! One page of columns, the unit of copy-on-write.

use proto::ids::NodeId;
use proto::model::Resources;

use super::Score;
use crate::state::{ALLOCS_PER_NODE, Class};

/// The number of rows per page, so that a `u64` has one bit per row.
pub const PAGE_ROWS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Row {
    pub node: NodeId,
    /// Whether the node is up and eligible for new allocations.
    pub schedulable: bool,
    /// How many more allocations the node may take.
    pub alloc_slots: u32,
    pub cpu_millis: Amount,
    pub memory_bytes: Amount,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub total: u64,
    /// Zero if the node is overcommitted.
    pub free: u64,
}

impl Amount {
    /// Returns the utilization in thousandths after adding `more`. A total of zero counts as fully used.
    #[must_use]
    pub fn used_permille(self, more: u64) -> u32 {
        // Floating point is precise enough here, and an integer division would double the cost per node.
        let used = (self.total - self.free.min(self.total)).saturating_add(more);
        if self.total == 0 { 1000 } else { (used as f64 / self.total as f64 * 1000.0).min(1000.0) as u32 }
    }
}

impl Row {
    /// Returns whether the node is schedulable and has capacity for one allocation.
    #[must_use]
    pub const fn fits(&self, need: Resources) -> bool {
        self.schedulable && self.alloc_slots > 0 && need.fits(self.free())
    }

    #[must_use]
    pub const fn free(&self) -> Resources {
        Resources { cpu_millis: self.cpu_millis.free, memory_bytes: self.memory_bytes.free }
    }

    #[must_use]
    pub const fn total(&self) -> Resources {
        Resources { cpu_millis: self.cpu_millis.total, memory_bytes: self.memory_bytes.total }
    }
}

/// A node's utilization as fractions, and the fraction that one more millicore or byte adds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Utilization {
    pub cpu_used: f32,
    pub cpu_unit: f32,
    pub memory_used: f32,
    pub memory_unit: f32,
    pub allocs: f32,
}

impl Utilization {
    /// Returns the CPU and memory utilization after placing `need`.
    #[must_use]
    pub fn after(&self, need: Resources) -> (f32, f32) {
        let (cpu, memory) = (need.cpu_millis as f32, need.memory_bytes as f32);
        (self.cpu_used + cpu * self.cpu_unit, self.memory_used + memory * self.memory_unit)
    }

    /// Combines two values field by field.
    pub(super) fn combine(self, other: Self, pick: impl Fn(f32, f32) -> f32) -> Self {
        Self {
            cpu_used: pick(self.cpu_used, other.cpu_used),
            cpu_unit: pick(self.cpu_unit, other.cpu_unit),
            memory_used: pick(self.memory_used, other.memory_used),
            memory_unit: pick(self.memory_unit, other.memory_unit),
            allocs: pick(self.allocs, other.allocs),
        }
    }
}

/// The columns of up to `PAGE_ROWS` nodes. A vacated row keeps its last values.
#[derive(Clone, Debug)]
pub struct Page {
    pub(super) node: [NodeId; PAGE_ROWS],
    /// A bitmask of the rows that hold a node.
    pub(super) occupied: u64,
    /// A bitmask of the rows whose node is schedulable.
    pub(super) schedulable: u64,
    alloc_slots: [u32; PAGE_ROWS],
    pub(super) class: [Class; PAGE_ROWS],
    cpu: Column,
    memory: Column,
}

#[derive(Clone, Debug)]
struct Column {
    total: [u64; PAGE_ROWS],
    free: [u64; PAGE_ROWS],
    /// The used fraction and the reciprocal of the total, precomputed so that scoring needs no division.
    used: [f32; PAGE_ROWS],
    unit: [f32; PAGE_ROWS],
}

impl Column {
    const EMPTY: Self =
        Self { total: [0; PAGE_ROWS], free: [0; PAGE_ROWS], used: [0.0; PAGE_ROWS], unit: [0.0; PAGE_ROWS] };

    fn get(&self, offset: usize) -> Amount {
        Amount { total: self.total[offset], free: self.free[offset] }
    }

    fn set(&mut self, offset: usize, share: Amount) {
        (self.total[offset], self.free[offset]) = (share.total, share.free);
        let unit = if share.total == 0 { 0.0 } else { 1.0 / share.total as f32 };
        let used = share.total - share.free.min(share.total);
        (self.used[offset], self.unit[offset]) = (used as f32 * unit, unit);
    }
}

impl Default for Page {
    fn default() -> Self {
        Self {
            node: [NodeId(0); PAGE_ROWS],
            occupied: 0,
            schedulable: 0,
            alloc_slots: [0; PAGE_ROWS],
            class: [Class::default(); PAGE_ROWS],
            cpu: Column::EMPTY,
            memory: Column::EMPTY,
        }
    }
}

impl Page {
    /// Returns a bitmask of the schedulable nodes that have capacity for one allocation.
    pub(super) fn fitting(&self, need: Resources) -> u64 {
        let mut fits = 0;
        for offset in 0..PAGE_ROWS {
            let has_capacity = self.cpu.free[offset] >= need.cpu_millis
                && self.memory.free[offset] >= need.memory_bytes
                && self.alloc_slots[offset] > 0;
            fits |= u64::from(has_capacity) << offset;
        }
        fits & self.schedulable
    }

    pub(super) fn scores(&self, need: Resources, score: &impl Score) -> [u32; PAGE_ROWS] {
        std::array::from_fn(|offset| self.score(offset, need, score))
    }

    pub(super) fn score(&self, offset: usize, need: Resources, score: &impl Score) -> u32 {
        score.score(self.utilization(offset), need)
    }

    pub(super) const fn utilization(&self, offset: usize) -> Utilization {
        Utilization {
            cpu_used: self.cpu.used[offset],
            cpu_unit: self.cpu.unit[offset],
            memory_used: self.memory.used[offset],
            memory_unit: self.memory.unit[offset],
            allocs: ALLOCS_PER_NODE as f32 - self.alloc_slots[offset] as f32,
        }
    }

    pub(super) fn row(&self, offset: usize) -> Row {
        Row {
            node: self.node[offset],
            schedulable: self.schedulable & (1 << offset) != 0,
            alloc_slots: self.alloc_slots[offset],
            cpu_millis: self.cpu.get(offset),
            memory_bytes: self.memory.get(offset),
        }
    }

    pub(super) fn set(&mut self, offset: usize, row: &Row) {
        self.node[offset] = row.node;
        self.occupied |= 1 << offset;
        self.schedulable = self.schedulable & !(1 << offset) | u64::from(row.schedulable) << offset;
        self.alloc_slots[offset] = row.alloc_slots;
        self.cpu.set(offset, row.cpu_millis);
        self.memory.set(offset, row.memory_bytes);
    }

    pub(super) fn vacate(&mut self, offset: usize) {
        self.occupied &= !(1 << offset);
        self.schedulable &= !(1 << offset);
    }
}
