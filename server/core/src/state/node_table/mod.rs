//! The capacity of all nodes in columnar pages, for fast scans.
//!
//! The table is derived from the node records, and [`super::Nodes`] keeps it up to date. A clone shares its
//! pages, so each decision works on its own copy. Row positions have no meaning and may differ after a
//! restore.
//!
//! Each page has bounds that let a search skip it.

mod bounds;
mod load;
mod page;
mod score;

use std::sync::Arc;

use bounds::{Bounds, Fitting};

use proto::ids::NodeId;

use super::Class;
pub use load::Load;
pub use page::{Amount, Row, Utilization};
use page::{PAGE_ROWS, Page};
pub use score::Score;

/// The position of a node in the table.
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

/// The resources that one allocation requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceRequest {
    /// Thousandths of a core.
    pub cpu_millis: u64,
    pub memory_bytes: u64,
}

/// A schedulable node with enough free capacity.
#[derive(Clone, Copy, Debug)]
pub struct FittingNode {
    pub row_index: RowIndex,
    pub node: NodeId,
    pub class: Class,
    /// The node's score for the placement.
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
    /// Returns the position of a node.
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
        self.leaves[row_index.page()].page.class(row_index.offset())
    }

    /// Returns an exclusive upper bound on the row indexes.
    #[must_use]
    pub fn index_bound(&self) -> usize {
        self.leaves.len() * PAGE_ROWS
    }

    /// Returns all nodes in row order.
    pub fn all(&self) -> impl Iterator<Item = (RowIndex, Row)> {
        self.rows(Page::occupied)
    }

    /// Returns the schedulable nodes that have capacity for one allocation, in row order.
    pub fn fitting(&self, need: ResourceRequest) -> impl Iterator<Item = (RowIndex, Row)> {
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
        need: ResourceRequest,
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
                let (node, score) = (page.node(offset), scores[offset]);
                if threshold.is_none_or(|threshold| (score, node) < threshold) {
                    let row_index = RowIndex::new(number, offset);
                    threshold = visit(FittingNode { row_index, node, class: page.class(offset), score });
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
    pub fn score(&self, row_index: RowIndex, need: ResourceRequest, score: &impl Score) -> u32 {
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
            bits(page.schedulable())
                .filter(|offset| select(page.class(*offset)))
                .for_each(|offset| load += Load::from_row(&page.row(offset)));
        }
        load
    }

    /// Subtracts one allocation from a node's free capacity, saturating at zero.
    pub fn take(&mut self, row_index: RowIndex, need: ResourceRequest) {
        let mut row = self.row(row_index);
        row.take(need);
        self.set(row_index, &row);
    }

    /// Undoes a [`Self::take`] of a request that fitted.
    pub fn give_back(&mut self, row_index: RowIndex, need: ResourceRequest) {
        let mut row = self.row(row_index);
        row.alloc_slots += 1;
        row.cpu_millis.free += need.cpu_millis;
        row.memory_bytes.free += need.memory_bytes;
        self.set(row_index, &row);
    }

    /// Inserts or replaces a node's row.
    pub(super) fn put(&mut self, node: NodeId, row: Row, class: Class) {
        let row_index = self.index_of(node).unwrap_or_else(|| self.allocate_row(node));
        self.set(row_index, &row);
        if let Some(leaf) = self.leaves.get_mut(row_index.page()) {
            Arc::make_mut(&mut leaf.page).set_class(row_index.offset(), class);
        }
    }

    /// Updates a node's row. Does nothing if the node is not in the table.
    pub(super) fn update(&mut self, node: NodeId, row: Row) {
        if let Some(row_index) = self.index_of(node) {
            self.set(row_index, &row);
        }
    }

    /// Removes a node and frees its row.
    pub(super) fn remove(&mut self, node: NodeId) {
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

#[cfg(test)]
mod tests;
