//! Progress output of `run` and `dev`: permanent lines and, on a terminal, live lines below them.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::{Line, Out, Stderr, Tone, printable};
use crate::exit::Failure;
use crate::global::Global;

pub const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of live lines, small enough to fit on any screen.
const MAX_LIVE_LINES: usize = 16;

/// Prints progress. After a write error it stops printing but does not abort the command, so the exit code
/// still reflects the job's outcome.
pub struct Progress {
    pub stderr: Stderr,
    out: Out,
    live: Option<Live>,
    silent: bool,
}

struct Live {
    multi: MultiProgress,
    /// The progress bars of each job. They are removed when the job finishes.
    bars: BTreeMap<String, Vec<ProgressBar>>,
}

impl Progress {
    /// Creates the display: live lines on a terminal, plain lines otherwise, and only JSON with `--json`.
    #[must_use]
    pub fn new(global: &Global) -> Self {
        let out = Out::new(global);
        let live = out.terminal.then(|| Live {
            multi: MultiProgress::with_draw_target(ProgressDrawTarget::stdout()),
            bars: BTreeMap::new(),
        });
        Self { stderr: Stderr::new(global), silent: out.json, live, out }
    }

    /// Prints a permanent line and its task output.
    pub fn line(&mut self, line: &Line) {
        let mut text = self.out.paint.text(line.tone, &line.text);
        for output in &line.tail {
            text.push_str("\n  | ");
            text.push_str(output);
        }
        if self.silent {
            return;
        }
        let out = &mut self.out;
        let result = match &self.live {
            Some(live) => live.multi.suspend(|| out.line(&text)),
            None => out.line(&text),
        };
        self.silent = result.is_err();
    }

    /// Prints a permanent, uncolored line.
    pub fn text(&mut self, text: &str) {
        self.toned(Tone::Plain, text);
    }

    pub fn toned(&mut self, tone: Tone, text: impl Into<String>) {
        self.line(&Line::new(tone, text));
    }

    /// Replaces the live lines of a job. An empty slice removes them.
    pub fn live(&mut self, job: &str, lines: &[Line]) {
        let paint = self.out.paint;
        let Some(live) = &mut self.live else { return };
        let others: usize =
            live.bars.iter().filter(|(name, _)| *name != job).map(|(_, bars)| bars.len()).sum();
        let available = MAX_LIVE_LINES.saturating_sub(others);
        let bars = live.bars.entry(job.to_owned()).or_default();
        while bars.len() > lines.len().min(available)
            && let Some(bar) = bars.pop()
        {
            bar.finish_and_clear();
            live.multi.remove(&bar);
        }
        while bars.len() < lines.len().min(available) {
            let style = ProgressStyle::with_template("{spinner} {wide_msg}");
            let bar = live.multi.add(ProgressBar::new_spinner());
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
            bars.push(bar);
        }
        for (bar, line) in bars.iter().zip(lines) {
            bar.set_message(printable(&paint.text(line.tone, &line.text)));
            bar.tick();
        }
    }

    pub fn clear(&mut self) {
        if let Some(live) = &mut self.live {
            live.bars.clear();
            // Clearing fails only if the terminal is gone, so the error is ignored.
            let _ = live.multi.clear();
        }
    }

    /// Writes a value as JSON if `--json` is set.
    ///
    /// # Errors
    /// [`Failure::Output`] if the write fails.
    pub fn write_json(&mut self, document: &impl serde::Serialize) -> Result<(), Failure> {
        if self.out.json { self.out.write_json(document) } else { Ok(()) }
    }
}
