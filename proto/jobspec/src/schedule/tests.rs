use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::*;

fn times(expressions: &str, zone: &str) -> Times {
    Times::Cron {
        expressions: expressions.split(';').map(str::to_owned).collect(),
        timezone: zone.to_owned(),
    }
}

/// Each row has the expressions, the zone, the start and the following times.
const CASES: &str = "\
30 2 * * *|Europe/Berlin|2026-03-28T12:00Z|03-29T03:00+02:00 03-30T02:30+02:00
30 2 * * *|Europe/Berlin|2026-10-24T12:00Z|10-25T02:30+02:00 10-26T02:30+01:00
30 2 * * *|Europe/Berlin|2026-10-25T02:10+01:00|10-26T02:30+01:00
30 2,14 * * *|Europe/Berlin|2026-03-28T20:00Z|03-29T03:00+02:00 03-29T14:30+02:00
30 2,14 * * *|Europe/Berlin|2026-10-24T20:00Z|10-25T02:30+02:00 10-25T14:30+01:00
15 2 * * *;45 2 * * *;0 3 * * *|Europe/Berlin|2026-03-28T12:00Z|03-29T03:00+02:00 03-30T02:15+02:00
30 * * * *|Europe/Berlin|2026-03-29T01:00+01:00|03-29T01:30+01:00 03-29T03:30+02:00
30 * * * *|Europe/Berlin|2026-10-25T02:00+02:00|10-25T02:30+02:00 10-25T02:30+01:00 10-25T03:30+01:00
30 2 * * *|America/New_York|2026-03-07T12:00Z|03-08T03:00-04:00 03-09T02:30-04:00
30 1 * * *|America/New_York|2026-10-31T12:00Z|11-01T01:30-04:00 11-02T01:30-05:00
15 2 * * *|Australia/Lord_Howe|2026-10-03T00:00Z|10-04T02:30+11:00 10-05T02:15+11:00
45 1 * * *|Australia/Lord_Howe|2026-04-04T00:00Z|04-05T01:45+11:00 04-06T01:45+10:30
@daily|America/Santiago|2026-09-05T12:00Z|09-06T01:00-03:00 09-07T00:00-03:00
30 23 * * *|America/Santiago|2026-04-04T12:00Z|04-04T23:30-03:00 04-05T23:30-04:00
@midnight|America/Havana|2025-11-01T12:00Z|11-02T00:00-04:00 11-03T00:00-05:00
30 23 * * sat|America/Nuuk|2026-03-28T12:00Z|03-29T00:00-01:00 04-04T23:30-01:00
0 0 13 * fri|UTC|2026-01-08T00:00Z|01-09T00:00+00:00 01-13T00:00+00:00
0 0 */2 * fri|UTC|2026-01-08T00:00Z|01-09T00:00+00:00 01-23T00:00+00:00";

#[test]
fn times_follow_vixie_cron_across_daylight_saving_changes() {
    for case in CASES.lines() {
        let [cron, zone, start, expected] = case.split('|').collect::<Vec<_>>()[..] else { panic!("{case}") };
        let table = Timetable::new(&times(cron, zone)).unwrap();
        let found =
            table.after(start.parse().unwrap()).take(expected.split(' ').count()).map(|at| table.local(at));
        let found: Vec<String> = found.map(|at| format!("{}{}", &at[5..16], &at[19..])).collect();
        assert_eq!(found.join(" "), expected, "{case}");
    }
}

#[test]
fn rare_times_intervals_and_the_end_of_time() {
    let next = |times: &Times, at: &str| Timetable::new(times).unwrap().next_after(at.parse().unwrap());
    for (times, start, expected) in [
        (times("0 0 29 2 *", "UTC"), "2096-02-29T00:00Z", "2104-02-29T00:00Z"),
        (times("0 0 * 2 sun#5", "UTC"), "2088-02-29T00:00Z", "2128-02-29T00:00Z"),
        (times("* * * * *", "UTC"), "2026-01-01T00:00:59.999Z", "2026-01-01T00:01Z"),
        (Times::Every(Duration::from_secs(600)), "2026-01-01T00:10Z", "2026-01-01T00:20Z"),
        (Times::Every(Duration::from_secs(1)), "2026-01-01T00:00:00.999Z", "2026-01-01T00:00:01Z"),
    ] {
        assert_eq!(next(&times, start), expected.parse().ok(), "{times:?}");
        assert_eq!(Timetable::new(&times).unwrap().next_after(Timestamp(u64::MAX)), None);
    }
    assert_eq!(next(&times("@yearly", "UTC"), "9999-06-01T00:00Z"), None);
}

#[test]
fn descriptions_do_not_round_uneven_steps() {
    for (cron, expected) in [
        ("30 2 * * *;@weekly", "at 02:30 every day; at 00:00, on Sunday"),
        ("*/15 * * * *", "every 15 minutes"),
        ("*/25 * * * *", "at minute 0, 25, and 50 past every hour"),
        (
            "0-30/30 9 LW 2-4/2 *",
            "every 30 minutes of hour 9, on the last weekday of the month, in February and April",
        ),
        ("0-20/10 * * * *", "at minute 0, 10, and 20 past every hour"),
    ] {
        let schedule =
            Schedule { times: times(cron, "UTC"), overlap: <_>::default(), if_missed: <_>::default() };
        assert_eq!(describe(&schedule), format!("{expected} (UTC)"));
    }
}

proptest! {
    #[test]
    fn times_do_not_depend_on_the_start(
        cron in subsequence(vec!["30 2 * * *", "0 3 * * *", "@daily", "*/20 * * * *", "*/7 1,2,23 * * *", "10,40 0-2 * * *"], 1..3),
        zone in select(vec!["Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "America/Havana", "Antarctica/Troll"]),
        change in 0..2usize,
        offset in -3 * 3_600_000..3 * 3_600_000i64,
    ) {
        let table = Timetable::new(&times(&cron.join(";"), zone)).unwrap();
        let change = Timestamp(table.zone.following(REFERENCE).nth(change).unwrap().timestamp().as_millisecond() as u64);
        let start = change.shifted(offset);
        let all = table.after(change.shifted(-26 * 3_600_000));
        prop_assert_eq!(table.next_after(start), all.take(1000).find(|at| *at > start));
    }

    #[test]
    fn no_expression_panics(fields in proptest::collection::vec("(\\*|[0-9]{1,2}|65535|L|LW|[-,/#+?Wé]){1,3}", 5)) {
        let schedule = Schedule { times: times(&fields.join(" "), "UTC"), overlap: <_>::default(), if_missed: <_>::default() };
        prop_assert!(describe(&schedule).ends_with("(UTC)"));
        drop(Timetable::new(&schedule.times));
    }
}

#[test]
fn range_that_wraps_around_is_explained() {
    for text in ["0 22-2 * * *", "0 0 * * fri-mon"] {
        assert!(super::parse(text).is_err_and(|error| error.hint.contains("cannot wrap around")), "{text}");
    }
    assert!(super::parse("0 22-23,0-2 * * fri-sun,mon").is_ok());
}
