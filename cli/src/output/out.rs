//! Standard output. Writing never panics: a closed pipe becomes a [`Failure`] that ends the command quietly.

use std::io::{IsTerminal, Write};

use serde::Serialize;

use super::paragraph::wrap_lines;
use super::{Cell, Paint, Table, Tone, escape, printable};
use crate::exit::{Exit, Failure};
use crate::global::Global;

/// Standard output and its formatting options.
pub struct Out {
    pub json: bool,
    /// Whether output goes to a terminal. Always false with `--json`.
    pub terminal: bool,
    /// The line width from `COLUMNS` or the terminal. `None` means unlimited.
    pub width: Option<u16>,
    pub paint: Paint,
    writer: Box<dyn Write>,
}

/// Parses the value of `COLUMNS`. Returns `None` unless it is a positive number.
fn parse_columns(columns: Option<&str>) -> Option<u16> {
    columns?.trim().parse().ok().filter(|width| *width > 0)
}

/// Returns the line width from `COLUMNS`, or else the terminal's width if `terminal` is true.
pub(super) fn width(terminal: bool) -> Option<u16> {
    let of_terminal = || if terminal { super::terminal::size()?.1.try_into().ok() } else { None };
    parse_columns(std::env::var("COLUMNS").ok().as_deref()).or_else(of_terminal)
}

impl Out {
    /// Opens standard output, configured by the global flags.
    #[must_use]
    pub fn new(global: &Global) -> Self {
        let stdout = std::io::stdout();
        let terminal = stdout.is_terminal() && !global.json;
        Self {
            json: global.json,
            terminal,
            width: width(terminal),
            paint: Paint::detect(global.color, &stdout),
            writer: Box::new(stdout),
        }
    }

    /// Writes human-readable text and a newline. Lines wider than [`Out::width`] are wrapped between words.
    /// Escape sequences and control characters are removed.
    ///
    /// # Errors
    /// [`Failure::Output`] if the write fails.
    pub fn line(&mut self, text: &str) -> Result<(), Failure> {
        match self.width {
            Some(width) => self.verbatim(&wrap_lines(text, width)),
            None => self.verbatim(text),
        }
    }

    /// Writes text and a newline without wrapping. Use it for files, secrets and commands.
    pub fn verbatim(&mut self, text: &str) -> Result<(), Failure> {
        self.bytes(format!("{}\n", printable(text)).as_bytes())
    }

    /// Writes a value by itself, or with `--json` as the only field of an object.
    pub fn value(&mut self, field: &str, text: &str) -> Result<(), Failure> {
        if self.json { self.write_json(&serde_json::json!({ field: text })) } else { self.verbatim(text) }
    }

    /// Ends a successful command with `summary`, or with `--json` with `document`.
    pub fn report(&mut self, document: &impl Serialize, summary: &str) -> Result<Exit, Failure> {
        self.print(document, |out| out.line(summary))
    }

    /// Ends a successful command with the text that `show` writes, or with `--json` with `document`.
    pub fn print(
        &mut self,
        document: &impl Serialize,
        show: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<Exit, Failure> {
        if self.json { self.write_json(document) } else { show(self) }?;
        Ok(Exit::SUCCESS)
    }

    /// Writes a dimmed key, padded to `width` columns, and its value.
    pub fn field(&mut self, key: &str, width: usize, value: &str) -> Result<(), Failure> {
        self.line(&format!("{}{value}", self.paint.text(Tone::Dim, &format!("{key:<width$}"))))
    }

    /// Writes an empty line and then `text`.
    pub fn section(&mut self, text: &str) -> Result<(), Failure> {
        self.line("")?;
        self.line(text)
    }

    pub fn table(
        &mut self,
        headings: &[&'static str],
        rows: impl Iterator<Item = Vec<Cell>>,
    ) -> Result<(), Failure> {
        let mut table = Table::new(self, headings);
        rows.for_each(|row| table.row(row));
        self.line(&table.render())
    }

    /// Writes a JSON or YAML document. Control characters are escaped, so its values stay the same.
    pub fn document(&mut self, text: &str) -> Result<(), Failure> {
        self.bytes(escape(text).as_bytes())
    }

    /// Writes `warning: TEXT`.
    pub fn warning(&mut self, text: &str) -> Result<(), Failure> {
        self.line(&format!("{} {text}", self.paint.text(Tone::Warn, "warning:")))
    }

    pub fn toned(&mut self, tone: Tone, text: &str) -> Result<(), Failure> {
        self.line(&self.paint.text(tone, text))
    }

    /// Writes raw bytes, including escape sequences, and flushes them. Use it only for task logs, secret values
    /// and text that is built into the program.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.writer.write_all(bytes).and_then(|()| self.writer.flush()).map_err(Failure::Output)
    }

    /// Writes a value as one line of JSON.
    pub fn write_json(&mut self, document: &impl Serialize) -> Result<(), Failure> {
        self.write_raw_json(&serde_json::to_vec(document).map_err(|cause| Failure::Output(cause.into()))?)
    }

    /// Writes a server's JSON response unmodified, which preserves fields unknown to this version of the CLI.
    pub fn write_raw_json(&mut self, document: &[u8]) -> Result<(), Failure> {
        self.document(&format!("{}\n", String::from_utf8_lossy(document.trim_ascii_end())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_must_be_a_positive_number() {
        assert_eq!(parse_columns(Some("80")), Some(80));
        for none in [None, Some(""), Some("0"), Some("wide"), Some("-1")] {
            assert_eq!(parse_columns(none), None, "{none:?}");
        }
    }
}
