//! Borderless tables. They are fitted to the line width if there is one, and never truncated.

use std::fmt::Display;

use comfy_table::{Attribute, Color, ColumnConstraint, ContentArrangement, Width};

use super::paragraph::{MIN_TEXT_WIDTH, longest_command, paragraph, protect_commands, restore_spaces};
use super::sanitize::keep_colors;
use super::{Out, Paint, Tone, sanitize};

/// Spaces between two columns.
const GAP: u16 = 2;
/// Indentation of text that is moved below its row.
const INDENT: u16 = 4;

/// Builds a row from cells, and from other values that implement `Display`.
macro_rules! cells {
    ($($cell:expr),* $(,)?) => { vec![$($crate::output::Cell::from($cell)),*] };
}
pub(crate) use cells;

pub struct Cell {
    text: String,
    tone: Tone,
}

impl Cell {
    pub fn toned(tone: Tone, text: impl Display) -> Self {
        Self { text: sanitize(&text.to_string()), tone }
    }

    /// Highlights the name of a row's object.
    pub fn strong(text: impl Display) -> Self {
        Self::toned(Tone::Strong, text)
    }

    /// Returns the colored text, for use outside a table.
    #[must_use]
    pub fn painted(&self, paint: Paint) -> String {
        paint.text(self.tone, &self.text)
    }
}

impl<T: Display> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::toned(Tone::Plain, text)
    }
}

/// A table builder. Only the last column is wrapped, so the others should hold short values.
pub struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
    /// The line width. `None` means unlimited.
    width: Option<u16>,
    colored: bool,
}

impl Table {
    /// Creates an empty table with the width and color settings of `out`.
    #[must_use]
    pub fn new(out: &Out, headings: &[&'static str]) -> Self {
        Self { headings: headings.to_vec(), rows: Vec::new(), width: out.width, colored: out.paint.0 }
    }

    /// Adds a row, which must have one cell per heading.
    pub fn row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    /// Removes a column unless `is_shown`. Call it after adding the rows.
    pub fn show_column_if(&mut self, heading: &str, is_shown: bool) {
        if let Some(at) = self.headings.iter().position(|it| *it == heading && !is_shown) {
            self.headings.remove(at);
            self.rows.iter_mut().for_each(|row| drop(row.remove(at)));
        }
    }

    /// Renders the table without trailing spaces.
    ///
    /// With a limited line width, the last column gets the remaining space. If that is too narrow for its
    /// text or for a command in it, the text moves below the row, as do other columns that do not fit. Moved
    /// values are labeled with their headings.
    #[must_use]
    pub fn render(self) -> String {
        // The cells are sanitized, so every escape sequence is a color of the table.
        keep_colors(&self.lay_out())
    }

    fn lay_out(&self) -> String {
        let total = self.headings.len();
        let mut grid = self.grid(total);
        let Some(width) = self.width else { return restore_spaces(&grid.trim_fmt()) };
        let widths = grid.column_max_content_widths();
        let commands = self.rows.iter().filter_map(|row| row.last()).map(|cell| longest_command(&cell.text));
        let inline_columns = fitting_columns(&widths, width, commands.max().unwrap_or(0));
        if inline_columns == total {
            let others: u16 = widths.iter().rev().skip(1).map(|column| column + GAP).sum();
            let constraint = ColumnConstraint::UpperBoundary(Width::Fixed(width.saturating_sub(others)));
            grid.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
            if let Some(last) = grid.column_mut(total - 1) {
                last.set_constraint(constraint);
            }
            return restore_spaces(&grid.trim_fmt());
        }
        let lines = restore_spaces(&self.grid(inline_columns).trim_fmt());
        let mut lines = lines.lines();
        let mut shown: Vec<String> = lines.next().map(str::to_owned).into_iter().collect();
        for (line, row) in lines.zip(&self.rows) {
            shown.push(line.to_owned());
            shown.extend(self.overflow_text(row, inline_columns, width));
        }
        shown.join("\n")
    }

    /// Builds a grid of the first `columns` columns, each as wide as its content.
    fn grid(&self, columns: usize) -> comfy_table::Table {
        let mut grid = comfy_table::Table::new();
        grid.load_style(comfy_table::presets::NOTHING);
        grid.set_content_arrangement(ContentArrangement::Disabled);
        if self.colored {
            grid.enforce_styling();
        }
        let heading = |text: &&str| self.styled_cell(&Cell::toned(Tone::Dim, *text));
        grid.set_header(self.headings.iter().take(columns).map(heading).collect::<Vec<_>>());
        for row in &self.rows {
            grid.add_row(row.iter().take(columns).map(|cell| self.styled_cell(cell)).collect::<Vec<_>>());
        }
        for column in grid.column_iter_mut() {
            column.set_padding((0, GAP)).set_constraint(ColumnConstraint::ContentWidth);
        }
        if let Some(last) = grid.column_mut(columns - 1) {
            last.set_padding((0, 0));
        }
        grid
    }

    /// Formats the cells that do not fit in the row as wrapped `heading: value` pairs.
    fn overflow_text(&self, row: &[Cell], inline_columns: usize, width: u16) -> Option<String> {
        let named = |(heading, cell): (&&str, &Cell)| {
            (!cell.text.is_empty()).then(|| format!("{}: {}", heading.to_lowercase(), cell.text))
        };
        let texts = self.headings.iter().zip(row).skip(inline_columns).filter_map(named);
        let text = texts.collect::<Vec<_>>().join("; ");
        (!text.is_empty()).then(|| paragraph(&one_line(&text), width, INDENT))
    }

    fn styled_cell(&self, cell: &Cell) -> comfy_table::Cell {
        let text = one_line(&cell.text);
        let styled = comfy_table::Cell::new(protect_commands(&text, self.width.unwrap_or(u16::MAX)));
        if !self.colored {
            return styled;
        }
        match cell.tone {
            Tone::Plain => styled,
            Tone::Good => styled.fg(Color::DarkGreen),
            Tone::Warn => styled.fg(Color::DarkYellow),
            Tone::Bad => styled.fg(Color::DarkRed),
            Tone::Dim => styled.add_attribute(Attribute::Dim),
            Tone::Strong => styled.add_attribute(Attribute::Bold),
        }
    }
}

/// Returns how many columns fit on one line. All fit if the last column has space for its content, or for
/// wrapped text and its longest command. Otherwise returns the number of leading columns that fit, at least
/// one.
fn fitting_columns(widths: &[u16], line: u16, command: u16) -> usize {
    let Some((last, others)) = widths.split_last() else { return 0 };
    let taken: u16 = others.iter().map(|column| column.saturating_add(GAP)).fold(0, u16::saturating_add);
    if others.is_empty() || line.saturating_sub(taken) >= MIN_TEXT_WIDTH.max(command).min(*last) {
        return widths.len();
    }
    let mut end = 0u16;
    let fit = others.iter().take_while(|column| {
        end = end.saturating_add(**column);
        let fits = end <= line;
        end = end.saturating_add(GAP);
        fits
    });
    fit.count().max(1)
}

/// Replaces newlines with spaces so that a cell occupies one line.
fn one_line(text: &str) -> String {
    text.lines().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::global::Global;

    fn table(width: Option<u16>) -> Table {
        let out = Out::new(&Global::default());
        let mut table = Table::new(&out, &["JOB", "HEALTH", "DOWN SINCE", "WHY"]);
        (table.width, table.colored) = (width, false);
        table.row(vec!["web".into(), Cell::toned(Tone::Good, "healthy"), "".into(), "".into()]);
        let why = "web.api.0: exit code 1, and\nthat for the third time";
        table.row(vec!["a-long-name".into(), "failing".into(), "3m ago".into(), why.into()]);
        table
    }

    #[test]
    fn columns_are_two_spaces_apart_without_trailing_spaces() {
        assert_eq!(
            table(None).render(),
            "JOB          HEALTH   DOWN SINCE  WHY\n\
             web          healthy\n\
             a-long-name  failing  3m ago      web.api.0: exit code 1, and that for the third time"
        );
    }

    #[test]
    fn only_the_last_column_wraps() {
        assert_eq!(
            table(Some(60)).render(),
            "JOB          HEALTH   DOWN SINCE  WHY\n\
             web          healthy\n\
             a-long-name  failing  3m ago      web.api.0: exit code 1,\n\
             \x20                                 and that for the third\n\
             \x20                                 time"
        );
    }

    #[test]
    fn narrow_last_column_moves_below_its_row() {
        assert_eq!(
            table(Some(50)).render(),
            "JOB          HEALTH   DOWN SINCE\n\
             web          healthy\n\
             a-long-name  failing  3m ago\n\
             \x20   why: web.api.0: exit code 1, and that for the\n\
             \x20   third time"
        );
    }

    #[test]
    fn overflowing_columns_move_below_with_headings() {
        assert_eq!(
            table(Some(30)).render(),
            "JOB          HEALTH\n\
             web          healthy\n\
             a-long-name  failing\n\
             \x20   down since: 3m ago; why:\n\
             \x20   web.api.0: exit code 1,\n\
             \x20   and that for the third\n\
             \x20   time"
        );
    }

    #[test]
    fn a_command_in_the_last_column_is_never_broken() {
        for width in 40..120 {
            let mut table = table(Some(width));
            let why = "it failed; once the cause is gone, `minijob restart web.0`";
            table.row(vec!["c".into(), "failing".into(), "".into(), why.into()]);
            let shown = table.render();
            assert!(shown.contains("`minijob restart web.0`"), "{width}:\n{shown}");
            assert!(shown.lines().all(|line| line.len() <= usize::from(width)), "{width}:\n{shown}");
        }
    }

    #[test]
    fn no_line_is_longer_than_the_terminal() {
        for width in 20..90 {
            let shown = table(Some(width)).render();
            assert!(shown.lines().all(|line| line.len() <= usize::from(width)), "{width}:\n{shown}");
            let words = shown.split_whitespace().filter(|word| *word == "web.api.0:").count();
            assert_eq!(words, 1, "no word is broken: {width}:\n{shown}");
        }
    }
}
