use proptest::prelude::*;

use super::page::Amount;
use super::*;

fn row(node: u64, cpu: u64, memory: u64) -> Row {
    Row {
        node: NodeId(node),
        schedulable: true,
        alloc_slots: 2,
        cpu_millis: Amount { total: 4000, free: cpu },
        memory_bytes: Amount { total: 8 << 30, free: memory },
    }
}

const NEED: Resources = Resources { cpu_millis: 1000, memory_bytes: 1 << 30 };

fn fitting(table: &NodeTable) -> Vec<u64> {
    let mut nodes: Vec<u64> = table.fitting(NEED).map(|(_, row)| row.node.0).collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn node_fits_only_if_schedulable_with_enough_capacity() {
    let mut table = NodeTable::default();
    table.put(NodeId(1), row(1, 1000, 1 << 30), Class::default());
    for (node, lacking) in [
        (2, row(2, 999, 1 << 30)),
        (3, row(3, 1000, (1 << 30) - 1)),
        (4, Row { schedulable: false, ..row(4, 4000, 8 << 30) }),
        (5, Row { alloc_slots: 0, ..row(5, 4000, 8 << 30) }),
    ] {
        table.put(NodeId(node), lacking, Class::default());
    }
    assert_eq!(fitting(&table), [1]);
}

#[test]
fn taking_capacity_from_a_clone_leaves_the_original() {
    let mut table = NodeTable::default();
    table.put(NodeId(1), row(1, 1500, 8 << 30), Class::default());
    let mut own = table.clone();
    own.take(own.index_of(NodeId(1)).expect("the node has a row"), NEED);
    assert_eq!((fitting(&own), fitting(&table)), (vec![], vec![1]));
}

#[test]
fn utilization_is_in_thousandths() {
    let share = |total, free| Amount { total, free };
    assert_eq!(share(4000, 3000).used_permille(1000), 500);
    assert_eq!(share(4000, 0).used_permille(1000), 1000, "capped at 1000");
    assert_eq!(share(0, 0).used_permille(0), 1000, "zero capacity counts as full");
    assert_eq!(share(1 << 45, 0).used_permille(u64::MAX), 1000);
}

proptest! {
    /// After any sequence of inserts and removals, each node has its own row and earlier clones are
    /// unchanged.
    #[test]
    fn table_behaves_like_a_map_of_rows(steps in proptest::collection::vec((any::<bool>(), 1u64..200, 0u64..4000), 0..300)) {
        let mut table = NodeTable::default();
        let mut model = std::collections::BTreeMap::new();
        let mut kept = (table.clone(), model.clone());
        for (at, (is_insert, node, cpu)) in steps.into_iter().enumerate() {
            if is_insert {
                table.put(NodeId(node), row(node, cpu, 8 << 30), Class::default());
                model.insert(node, cpu);
            } else {
                table.remove(NodeId(node));
                model.remove(&node);
            }
            if at == 100 { kept = (table.clone(), model.clone()); }
        }
        for (table, model) in [(&table, &model), (&kept.0, &kept.1)] {
            let free_cpu = |node: &u64| table.index_of(NodeId(*node)).map(|row_index| table.row(row_index).cpu_millis.free);
            prop_assert!(model.iter().all(|(node, cpu)| free_cpu(node) == Some(*cpu)));
            let large: Vec<u64> = model.iter().filter(|(_, cpu)| **cpu >= 1000).map(|(node, _)| *node).collect();
            prop_assert_eq!(fitting(table), large);
            prop_assert!(table.index_bound() <= 256, "freed rows are reused");
        }
    }
}

/// A score that prefers balanced nodes, then fuller ones.
struct Balanced;

impl Score for Balanced {
    fn lower_bound(&self, min: Utilization, max: Utilization, need: Resources) -> u32 {
        let (min, max) = (min.after(need), max.after(need));
        let (cpu, memory) = ((min.0, max.0), (min.1, max.1));
        let apart = (cpu.0 - memory.1).max(memory.0 - cpu.1).max(0.0);
        ((2.0 - cpu.1.min(1.0) - memory.1.min(1.0)) * 100.0) as u32 + (apart * 1000.0) as u32
    }
}

proptest! {
    /// Updates a few pages many times, so that their bounds become wide and stale.
    #[test]
    fn skipped_pages_are_counted_and_hide_no_better_node(
        changes in proptest::collection::vec((0u64..200, 0u64..=4000, 0u64..=8, any::<bool>(), 0u8..20), 1..600),
    ) {
        let mut table = NodeTable::default();
        for (node, cpu, gigabytes, schedulable, choice) in changes {
            match choice {
                0 => table.remove(NodeId(node)),
                1..=5 if table.index_of(NodeId(node)).is_some() => table.take(table.index_of(NodeId(node)).expect("the node has a row"), NEED),
                _ => table.put(NodeId(node), Row { schedulable, ..row(node, cpu, gigabytes << 30) }, Class::default()),
            }
        }
        let all: Vec<ScoreKey> =
            table.fitting(NEED).map(|(row_index, row)| (table.score(row_index, NEED, &Balanced), row.node)).collect();
        let mut best: Option<ScoreKey> = None;
        let count = table.each_fitting(NEED, &Balanced, |fit| {
            let threshold = (fit.score, fit.node);
            best = Some(best.map_or(threshold, |best| best.min(threshold)));
            best
        });
        prop_assert_eq!((best, count), (all.iter().min().copied(), all.len()));
        let mut load = Load::default();
        table.all().for_each(|(_, row)| load += Load::from_row(&row));
        prop_assert_eq!((table.load(), table.load_of(|_| true)), (load, load), "the running load total is exact");
    }
}
