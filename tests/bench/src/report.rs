//! Result tables: the median and range of each measurement, and its ratio to a baseline from the same round.

/// One measurement, with one value per round.
pub(crate) struct Row {
    name: String,
    unit: &'static str,
    values: Vec<f64>,
    baselines: Vec<f64>,
}

impl Row {
    pub(crate) fn new(name: impl Into<String>, unit: &'static str) -> Self {
        Self { name: name.into(), unit, values: Vec::new(), baselines: Vec::new() }
    }

    pub(crate) fn of(name: String, unit: &'static str, values: &[f64]) -> Self {
        Self { values: values.to_vec(), ..Self::new(name, unit) }
    }

    pub(crate) fn add(&mut self, value: f64) {
        self.values.push(value);
    }

    /// Adds a value together with the cost of the same operation without minijob.
    pub(crate) fn add_with(&mut self, value: f64, baseline: f64) {
        self.values.push(value);
        self.baselines.push(baseline);
    }
}

/// Prints the rows as a Markdown table.
pub(crate) fn print(rows: &[Row]) {
    println!("| | median (range) | baseline | ratio |\n|---|---|---|---|");
    for Row { name, unit, values, baselines } in rows {
        let ratios: Vec<f64> = values.iter().zip(baselines).map(|(value, base)| value / base).collect();
        let (values, baselines) = (summary(values, unit), summary(baselines, unit));
        println!("| {name} | {values} | {baselines} | {} |", summary(&ratios, "x"));
    }
}

/// Returns the median, or 0 for no values.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => 0.0,
        len if len % 2 == 1 => sorted[len / 2],
        len => f64::midpoint(sorted[len / 2 - 1], sorted[len / 2]),
    }
}

/// Formats the median, followed by the range if there are several values.
pub(crate) fn summary(values: &[f64], unit: &str) -> String {
    let min = values.iter().copied().fold(f64::INFINITY, f64::min);
    let max = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    match values {
        [] => String::new(),
        [value] => format!("{} {unit}", rounded(*value)),
        _ => format!("{} {unit} ({} - {})", rounded(median(values)), rounded(min), rounded(max)),
    }
}

/// Formats a number with about three significant digits.
pub(crate) fn rounded(value: f64) -> String {
    match value.abs() {
        size if size >= 99.95 => format!("{value:.0}"),
        size if size >= 9.995 => format!("{value:.1}"),
        size if size >= 0.9995 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}
