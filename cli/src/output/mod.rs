//! What people and scripts see of a command.

mod age; // "3m ago"
mod harmless; // a task's output among our own lines
mod health; // "healthy"
mod line; // a sentence with its meaning
pub mod merge;
mod out; // standard output: text, bytes, documents
mod paint; // colour, or none
mod paragraph; // sentences on lines that have an end
mod progress;
mod shell;
mod size; // "12MiB"
mod stderr;
mod table; // columns
pub mod terminal;

pub use age::{ago, relative, span, until};
pub use harmless::harmless;
pub use health::health;
pub use line::{ATTEMPT_TAIL_LINES, FAILURE_TAIL_LINES, Line, last_lines};
pub use out::Out;
pub use paint::{Paint, Tone};
pub use paragraph::behind;
pub use progress::{Progress, REDRAW_INTERVAL};
pub use shell::quoted;
pub use size::size;
pub use stderr::Stderr;
pub use table::{Cell, Table};

/// Returns a number with its noun: `1 job`, `2 jobs`.
#[must_use]
pub fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}
