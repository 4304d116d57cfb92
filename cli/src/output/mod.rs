//! Formatting and printing of command output, for terminals and scripts.

mod age;
mod health;
mod line;
pub mod merge;
mod out;
mod paint;
mod paragraph;
mod progress;
mod sanitize;
mod shell;
mod stderr;
mod table;
pub mod terminal;

pub use age::{ago, local_time, until, with_due_time};
pub use health::health;
pub use line::{ATTEMPT_TAIL_LINES, FAILURE_TAIL_LINES, Line, last_lines};
pub use out::Out;
pub use paint::{Paint, Tone};
pub use paragraph::wrap_after;
pub use progress::{Progress, REDRAW_INTERVAL};
pub use proto::text::{count, format_duration, sanitize, size};
pub use sanitize::{escape, printable};
pub use shell::shell_quote;
pub use stderr::Stderr;
pub(crate) use table::cells;
pub use table::{Cell, Table};
