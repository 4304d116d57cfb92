//! Questions to the user at a terminal.

use std::io::{self, IsTerminal as _};

use crate::output::{printable, terminal};

/// Prints a question, and returns the answer. Returns `None` without a terminal.
pub fn ask(question: &str) -> Option<String> {
    if !io::stdin().is_terminal() {
        return None;
    }
    terminal::ask(&format!("{} ", printable(question)))
}

/// Prints a statement, and asks whether to continue. Returns false without a terminal.
pub fn ask_to_continue(statement: &str) -> bool {
    ask(&format!("{statement}; continue? [y/N]")).is_some_and(|answer| answer == "y" || answer == "yes")
}
