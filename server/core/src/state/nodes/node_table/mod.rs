//! The capacity of all nodes in columnar pages, for fast scans.
//!
//! The table is derived from the node records, and [`crate::state::Nodes`] keeps it up to date. A clone shares its
//! pages, so each decision works on its own copy. Row positions have no meaning and may differ after a
//! restore.
//!
//! Each page has bounds that let a search skip it.

mod bounds;
mod load;
mod page;

use std::sync::Arc;

use proto::ids::NodeId;
use proto::model::Resources;

use crate::state::Class;
use bounds::{Bounds, Fitting};
pub use load::Load;
pub use page::{Amount, Row, Utilization};
use page::{PAGE_ROWS, Page};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowIndex(u32);

impl RowIndex {
    /// Returns the zero-based position. Freed positions are reused first.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    const fn new(page: usize, offset: usize) -> Self {
        Self((page * PAGE_ROWS + offset) as u32)
    }

    const fn page(self) -> usize {
        self.0 as usize / PAGE_ROWS
    }

    const fn offset(self) -> usize {
        self.0 as usize % PAGE_ROWS
    }
}

/// A schedulable node with enough free capacity.
#[derive(Clone, Copy, Debug)]
pub struct FittingNode {
    pub row_index: RowIndex,
    pub node: NodeId,
    pub class: Class,
    pub score: u32,
}

/// A node's score and id. Lower is better.
pub type ScoreKey = (u32, NodeId);

/// A page with its bounds. The bounds are stored inline, so a scan can skip the page without dereferencing
/// it.
#[derive(Clone, Debug, Default)]
struct Leaf {
    bounds: Bounds,
    page: Arc<Page>,
}

/// The capacity of all nodes, stored in columns.
#[derive(Clone, Debug, Default)]
pub struct NodeTable {
    leaves: imbl::Vector<Leaf>,
    indexes: imbl::OrdMap<NodeId, RowIndex>,
    vacant: imbl::OrdSet<RowIndex>,
    next_index: u32,
    load: Load,
}

impl NodeTable {
    #[must_use]
    pub fn index_of(&self, node: NodeId) -> Option<RowIndex> {
        self.indexes.get(&node).copied()
    }

    /// Returns the row at `row_index`.
    ///
    /// # Panics
    /// May panic if the index did not come from this table.
    #[must_use]
    pub fn row(&self, row_index: RowIndex) -> Row {
        self.leaves[row_index.page()].page.row(row_index.offset())
    }

    /// Returns the class of the node at `row_index`.
    ///
    /// # Panics
    /// May panic if the index did not come from this table.
    #[must_use]
    pub fn class(&self, row_index: RowIndex) -> Class {
        self.leaves[row_index.page()].page.class[row_index.offset()]
    }

    /// Returns an exclusive upper bound on the row indexes.
    #[must_use]
    pub fn index_bound(&self) -> usize {
        self.leaves.len() * PAGE_ROWS
    }

    /// Returns all nodes in row order.
    pub fn all(&self) -> impl Iterator<Item = (RowIndex, Row)> {
        self.rows(|page| page.occupied)
    }

    /// Returns the schedulable nodes that have capacity for one allocation, in row order.
    pub fn fitting(&self, need: Resources) -> impl Iterator<Item = (RowIndex, Row)> {
        self.rows(move |page| page.fitting(need))
    }

    fn rows(&self, select: impl Fn(&Page) -> u64) -> impl Iterator<Item = (RowIndex, Row)> {
        self.leaves.iter().enumerate().flat_map(move |(number, Leaf { page, .. })| {
            bits(select(page)).map(move |offset| (RowIndex::new(number, offset), page.row(offset)))
        })
    }

    /// Scans the schedulable nodes that have capacity for one allocation, and returns their number.
    ///
    /// `visit` receives each node with its score, and may return a threshold. Nodes and
    /// whole pages that cannot beat the threshold are counted but not visited. This is the scheduler's hot
    /// loop.
    pub fn each_fitting(
        &self,
        need: Resources,
        score: &impl Score,
        mut visit: impl FnMut(FittingNode) -> Option<ScoreKey>,
    ) -> usize {
        let (mut count, mut threshold) = (0, None);
        for (number, Leaf { bounds, page }) in self.leaves.iter().enumerate() {
            let fitting = bounds.fitting(need);
            if fitting == Fitting::None {
                continue;
            }
            let can_skip = threshold.is_some_and(|threshold| bounds.best(need, score) >= threshold);
            if let (Fitting::All(all), true) = (fitting, can_skip) {
                count += all;
                continue;
            }
            let fits = page.fitting(need);
            count += fits.count_ones() as usize;
            if can_skip || fits == 0 {
                continue;
            }
            let scores = page.scores(need, score);
            for offset in bits(fits) {
                let (node, score) = (page.node[offset], scores[offset]);
                if threshold.is_none_or(|threshold| (score, node) < threshold) {
                    let row_index = RowIndex::new(number, offset);
                    threshold = visit(FittingNode { row_index, node, class: page.class[offset], score });
                }
            }
        }
        count
    }

    /// Returns a node's score for one more allocation.
    ///
    /// # Panics
    /// May panic if the index did not come from this table.
    #[must_use]
    pub fn score(&self, row_index: RowIndex, need: Resources, score: &impl Score) -> u32 {
        self.leaves[row_index.page()].page.score(row_index.offset(), need, score)
    }

    /// Returns the combined usage of all schedulable nodes.
    #[must_use]
    pub const fn load(&self) -> Load {
        self.load
    }

    /// Returns the combined usage of the schedulable nodes in the selected classes. Scans all nodes.
    #[must_use]
    pub fn load_of(&self, select: impl Fn(Class) -> bool) -> Load {
        let mut load = Load::default();
        for Leaf { page, .. } in &self.leaves {
            for offset in bits(page.schedulable).filter(|offset| select(page.class[*offset])) {
                load += Load::from_row(&page.row(offset));
            }
        }
        load
    }

    /// Subtracts one allocation from a node's free capacity, saturating at zero.
    pub fn take(&mut self, row_index: RowIndex, need: Resources) {
        let mut row = self.row(row_index);
        row.alloc_slots = row.alloc_slots.saturating_sub(1);
        row.cpu_millis.free = row.cpu_millis.free.saturating_sub(need.cpu_millis);
        row.memory_bytes.free = row.memory_bytes.free.saturating_sub(need.memory_bytes);
        self.set(row_index, &row);
    }

    /// Undoes a [`Self::take`] of a request that fitted.
    pub fn give_back(&mut self, row_index: RowIndex, need: Resources) {
        let mut row = self.row(row_index);
        row.alloc_slots += 1;
        row.cpu_millis.free += need.cpu_millis;
        row.memory_bytes.free += need.memory_bytes;
        self.set(row_index, &row);
    }

    pub(in crate::state) fn put(&mut self, node: NodeId, row: Row, class: Class) {
        let row_index = self.index_of(node).unwrap_or_else(|| self.allocate_row(node));
        self.set(row_index, &row);
        Arc::make_mut(&mut self.leaves[row_index.page()].page).class[row_index.offset()] = class;
    }

    /// Updates a node's row. Does nothing if the node is not in the table.
    pub(in crate::state) fn update(&mut self, node: NodeId, row: Row) {
        if let Some(row_index) = self.index_of(node) {
            self.set(row_index, &row);
        }
    }

    pub(in crate::state) fn remove(&mut self, node: NodeId) {
        let Some(row_index) = self.indexes.remove(&node) else { return };
        self.vacant.insert(row_index);
        if let Some(leaf) = self.leaves.get_mut(row_index.page()) {
            self.load -= Load::from_row(&leaf.page.row(row_index.offset()));
            Arc::make_mut(&mut leaf.page).vacate(row_index.offset());
            leaf.bounds = Bounds::from_page(&leaf.page);
        }
    }

    fn allocate_row(&mut self, node: NodeId) -> RowIndex {
        let row_index = self.vacant.remove_min().unwrap_or_else(|| {
            self.next_index += 1;
            RowIndex(self.next_index - 1)
        });
        if row_index.page() >= self.leaves.len() {
            self.leaves.push_back(Leaf::default());
        }
        self.indexes.insert(node, row_index);
        row_index
    }

    fn set(&mut self, row_index: RowIndex, row: &Row) {
        if let Some(Leaf { bounds, page }) = self.leaves.get_mut(row_index.page()) {
            let page = Arc::make_mut(page);
            self.load -= Load::from_row(&page.row(row_index.offset()));
            self.load += Load::from_row(row);
            page.set(row_index.offset(), row);
            bounds.include(page, row_index.offset());
        }
    }
}

/// Returns the positions of the set bits in ascending order.
fn bits(mut remaining: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let next = (remaining != 0).then(|| remaining.trailing_zeros())?;
        remaining &= remaining - 1;
        Some(next as usize)
    })
}

/// Scores a node by its utilization. Lower is better.
pub trait Score {
    /// Returns the score of a node for one more allocation.
    fn score(&self, node: Utilization, need: Resources) -> u32 {
        self.lower_bound(node, node, need)
    }

    /// Returns a lower bound on the score of the nodes whose utilization is between `min` and `max` in every
    /// field. The bound must hold despite rounding, because scans use it to skip pages.
    fn lower_bound(&self, min: Utilization, max: Utilization, need: Resources) -> u32;
}

#[cfg(test)]
mod tests;
