//! Formats durations for messages.

use std::time::Duration;

/// Formats a duration with about two significant figures: `25ms`, `0.3s`, `2.3s`, `42s`, `1m 5s`, `2h 5m`,
/// `3d 4h`.
#[must_use]
pub fn approx_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let (tenths, seconds) = ((millis + 50) / 100, (millis + 500) / 1000);
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    match seconds {
        _ if millis < 100 => format!("{millis}ms"),
        _ if tenths < 100 && tenths % 10 > 0 => format!("{}.{}s", tenths / 10, tenths % 10),
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{minutes}m {}s", seconds % 60),
        3600..86_400 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{}d {}h", hours / 24, hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_to_two_figures() {
        let shown: Vec<String> = [0, 25, 250, 1_960, 2345, 3_990, 41_600, 65_000, 7_500_000, 273_600_000]
            .map(Duration::from_millis)
            .map(approx_duration)
            .into();
        assert_eq!(shown, ["0ms", "25ms", "0.3s", "2s", "2.3s", "4s", "42s", "1m 5s", "2h 5m", "3d 4h"]);
    }
}
