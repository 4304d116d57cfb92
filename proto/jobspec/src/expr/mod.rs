//! CEL expressions over node attributes, used by `constraints` and `affinities`.
//!
//! The variables are `node`, `attr`, `meta` and `driver`. A missing attribute is the empty string, so `meta.rack != "r1"` holds
//! on a node without a rack; `has(meta.rack)` tests for presence. The list macros (`all`, `exists`, `map`) are disabled because
//! no attribute is a list and their cost is unbounded.

mod attributes;
mod check;
mod references;
mod version;

use std::sync::{Arc, LazyLock};

pub use attributes::{NodeAttributes, Path};
use cel::parser::Parser;
use cel::{Context, Env, IdedExpr, ParseErrors, Value};
use proto::model::{NodeIdentity, Placement};
use proto::panic::contain;
use references::References;

/// Maximum length of an expression. Parsing takes more than linear time.
const EXPRESSION_BYTES: usize = 1024;
/// Maximum nesting of brackets. In the dev profile the parser needs 170 KiB of stack per level, and a thread has 2 MiB.
const MAX_NESTING: u16 = 8;
/// Maximum depth of the syntax tree. In the dev profile evaluation needs 40 KiB of stack per level.
const MAX_DEPTH: u16 = 24;

/// Parses with separate limits for brackets and for chains of operators, although the parser has one setting for both.
fn parse_tree(text: &str) -> Result<IdedExpr, ParseErrors> {
    let parse = |limit| Parser::new().max_recursion_depth(limit).parse(text);

    // The message for too many brackets starts with "Syntax error" instead.
    let is_long_chain =
        |failed: &ParseErrors| failed.errors.iter().all(|error| error.msg.starts_with("Recursion limit"));
    match parse(MAX_NESTING) {
        Err(failed) if is_long_chain(&failed) => parse(MAX_DEPTH),
        parsed => parsed,
    }
}

/// A checked expression.
#[derive(Debug)]
pub struct Expr {
    text: String,
    tree: IdedExpr,
    references: References,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ExprError {
    /// A one-line description of the error.
    pub message: String,
    /// How to fix the error, or empty.
    pub hint: String,
    /// Offset in the expression, in characters from 0.
    pub at: usize,
}

impl ExprError {
    fn new(at: usize, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: hint.into(), at }
    }
}

impl Expr {
    /// Parses and type-checks an expression.
    ///
    /// # Errors
    /// Returns [`ExprError`] if the expression is longer than `EXPRESSION_BYTES`, is nested too deeply, is
    /// not valid CEL, uses an unknown name or function, or is not boolean.
    pub fn parse(text: &str) -> Result<Self, ExprError> {
        if text.len() > EXPRESSION_BYTES {
            let message =
                format!("the expression is too long: {} bytes (limit {EXPRESSION_BYTES})", text.len());
            let hint = "split it into several expressions; a node must match all of them";
            return Err(ExprError::new(0, message, hint));
        }
        contain(|| Self::compile(text))
            .unwrap_or_else(|| Err(ExprError::new(0, "the expression cannot be evaluated", "")))
    }

    fn compile(text: &str) -> Result<Self, ExprError> {
        let tree = parse_tree(text).map_err(|errors| check::syntax(text, &errors))?;
        check::depth(&tree)?;
        let mut references = References::default();
        references.visit(&tree)?;
        let expr = Self { text: text.to_owned(), tree, references };
        check::types(&expr)?;
        Ok(expr)
    }

    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether a node matches. An evaluation error, such as `int()` of a non-numeric string, counts
    /// as no match.
    #[must_use]
    pub fn matches(&self, attrs: &NodeAttributes) -> bool {
        // A panic in the library would otherwise stop each leader in turn.
        matches!(contain(|| self.context(attrs).resolve(&self.tree)), Some(Ok(Value::Bool(true))))
    }

    /// Returns whether the expression uses an attribute that is unique to a node: its name, ID, address or
    /// host name.
    #[must_use]
    pub fn is_node_specific(&self) -> bool {
        self.references.keys.iter().any(|path| path.is_node_specific())
    }

    fn context(&self, attrs: &NodeAttributes) -> Context<'static, 'static> {
        // Building CEL's standard library costs more than evaluating a typical expression.
        static STANDARD_LIBRARY: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));
        let mut context = Context::with_env(Arc::clone(&STANDARD_LIBRARY));
        for (root, values) in attrs.values(&self.references) {
            context.add_variable_from_value(root, values);
        }
        // Registration fails only if CEL already has a function with this name.
        let added = context.add_function("version", version::sortable);
        debug_assert!(added.is_ok(), "`version` is not a function of CEL");
        context
    }
}

/// Returns whether a node meets the keys `node` and `constraints`. No node meets an invalid constraint.
#[must_use]
pub fn allows(placement: &Placement, node: &NodeIdentity) -> bool {
    let attributes = NodeAttributes::new(node);
    let holds = |text: &String| Expr::parse(text).is_ok_and(|expr| expr.matches(&attributes));

    placement.node.as_ref().is_none_or(|pin| is_named(node, pin)) && placement.constraints.iter().all(holds)
}

/// Returns whether the value of the key `node` is the name or the ID of this node.
#[must_use]
pub fn is_named(node: &NodeIdentity, pin: &str) -> bool {
    pin == node.name || pin.parse() == Ok(node.id)
}

#[cfg(test)]
mod tests;
