//! The uptime of a job since its first day, for at most 90 days, as a bar.

use askama::Template;
use proto::view::{UptimeDay, UptimeView};

use super::Tone;

/// One column per day, with today on the right. A day with more downtime has a shorter column, and a day without data
/// has none. Adjacent days of the same height share one element, which keeps a list of jobs small.
#[derive(Debug, Template)]
#[template(
    ext = "html",
    source = r#"<svg class="uptime" viewBox="0 0 {{ width }} 10" preserveAspectRatio="none" role="img" aria-label="Uptime by day"><title>No data</title>
{%- for span in spans %}<rect class="{{ span.tone }}" x="{{ span.x }}" y="{{ 10 - span.height }}" width="{{ span.days }}" height="{{ span.height }}"><title>{{ span.title }}</title></rect>{% endfor %}</svg>"#
)]
pub struct UptimeBar {
    width: u32,
    spans: Vec<Span>,
}

#[derive(Debug)]
struct Span {
    x: u32,
    days: usize,
    tone: Tone,
    height: u32,
    title: String,
}

impl UptimeBar {
    pub fn new(uptime: &UptimeView) -> Self {
        Self::of_days(&uptime.days)
    }

    fn of_days(days: &[UptimeDay]) -> Self {
        let oldest = days.first().map_or(0, |day| day.days_ago);
        let level = |day: &UptimeDay| match day.healthy_percent {
            99.9.. => (Tone::Good, 10),
            95.0.. => (Tone::Warn, 7),
            _ => (Tone::Bad, 4),
        };
        let date = |day: &UptimeDay| day.start.to_string().chars().take(10).collect::<String>();
        let span = |days: &[UptimeDay]| {
            let (first, (tone, height)) = (&days[0], level(&days[0]));
            let lowest = days.iter().map(|day| day.healthy_percent).fold(100.0, f64::min);
            let title = match days {
                [_, .., last] => format!("{} to {}: at least {lowest}% healthy", date(first), date(last)),
                _ => format!("{}: {lowest}% healthy", date(first)),
            };
            Span { x: oldest.saturating_sub(first.days_ago), days: days.len(), tone, height, title }
        };
        let spans = days.chunk_by(|one, next| one.days_ago == next.days_ago + 1 && level(one) == level(next));
        Self { width: oldest + 1, spans: spans.map(span).collect() }
    }
}

#[cfg(test)]
mod tests {
    use proto::time::Timestamp;

    use super::*;

    #[test]
    fn only_adjacent_days_of_the_same_level_are_merged() {
        let days =
            [(5, 100.0), (4, 99.95), (2, 100.0), (1, 99.0), (0, 12.5)].map(|(days_ago, healthy_percent)| {
                UptimeDay {
                    start: Timestamp(u64::from(5 - days_ago) * 86_400_000),
                    days_ago,
                    healthy_percent,
                }
            });
        let spans = UptimeBar::of_days(&days).spans;
        let shapes: Vec<_> = spans.iter().map(|span| (span.x, span.days, span.height)).collect();
        assert_eq!(shapes, [(0, 2, 10), (3, 1, 10), (4, 1, 7), (5, 1, 4)]);
        assert_eq!(spans[0].title, "1970-01-01 to 1970-01-02: at least 99.95% healthy");
    }
}
