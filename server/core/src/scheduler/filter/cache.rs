//! Caches compiled expressions and their results per node class across decisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use jobspec::expr::Expr;

use crate::state::Classes;

/// The maximum number of cached expressions. It exceeds what a cluster normally uses, and bounds growth as
/// jobs come and go.
const MAX_ENTRIES: usize = 4096;

/// Parsed expressions and their results per node class. Clearing the cache does not change any decision.
#[derive(Clone, Debug, Default)]
pub struct FeasibilityCache {
    entry: BTreeMap<String, CachedExpr>,
}

#[derive(Clone, Debug)]
struct CachedExpr {
    /// `None` if the text is not a valid expression. Validation rejects such jobs at submission.
    expr: Option<Arc<Expr>>,
    epoch: u64,
    by_class: Arc<Vec<bool>>,
}

impl FeasibilityCache {
    /// Returns the parsed expression and its result for each class, by class index. An invalid expression
    /// matches no class.
    pub(crate) fn get(&mut self, text: &str, classes: &Classes) -> (Option<Arc<Expr>>, Arc<Vec<bool>>) {
        if self.entry.len() >= MAX_ENTRIES && !self.entry.contains_key(text) {
            self.entry.clear();
        }
        let entry = self.entry.entry(text.to_owned()).or_insert_with(|| CachedExpr {
            expr: Expr::parse(text).ok().map(Arc::new),
            epoch: u64::MAX,
            by_class: Arc::default(),
        });
        if entry.epoch != classes.epoch() || entry.by_class.len() != classes.index_bound() {
            entry.epoch = classes.epoch();
            entry.by_class = Arc::new(evaluate(entry.expr.as_deref(), classes));
        }
        (entry.expr.clone(), entry.by_class.clone())
    }
}

fn evaluate(expr: Option<&Expr>, classes: &Classes) -> Vec<bool> {
    let mut results = vec![false; classes.index_bound()];
    let Some(expr) = expr.filter(|expr| !expr.is_node_specific()) else { return results };
    for (class, attributes) in classes.iter() {
        results[class.index()] = expr.matches(attributes);
    }
    results
}
