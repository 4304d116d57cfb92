//! Combines samples into the periods of each tier, and periods into the steps of a query.
//!
//! A tier stores the history at one resolution, and a period is one interval of that resolution. A subject is
//! the node, a disk, a task or a route. Times are Unix seconds. Writes and queries block on the disk.

use std::collections::BTreeMap;
use std::path::PathBuf;

use prost::Message as _;
use proto::error::Error;
use proto::history::{COARSE, FINE, TaskKey, Tier};
use proto::wire::v1::{History, ReadHistory, UsagePeriod, UsageTotals};

use super::files::{self, Files};

/// The response shares a connection with the heartbeats, so it must stay below a megabyte.
const MAX_POINTS: usize = 10_000;

/// The stored history. A period may be written more than once, as after a restart, and a query adds its parts.
#[derive(Debug)]
pub struct Store {
    tiers: [TierStore; 2],
    /// The latest sample.
    latest: UsagePeriod,
}

#[derive(Debug)]
struct TierStore {
    files: Files,
    /// The error of the latest write.
    error: Option<String>,
    /// The period that still receives samples. It is written when a sample of another period arrives.
    unfinished: UsagePeriod,
}

/// The inputs of a query. Later writes do not change its result.
pub(super) struct Snapshot {
    /// The path and the length of each file.
    files: Vec<(PathBuf, u64)>,
    /// The data that comes from memory: the unfinished period, or the latest sample.
    unwritten: UsagePeriod,
}

impl Store {
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        let files = |tier: Tier| Files { dir: dir.join(format!("{}s", tier.step)), tier };
        let tiers = [FINE, COARSE].map(|tier| TierStore {
            files: files(tier),
            error: None,
            unfinished: UsagePeriod::default(),
        });
        Self { tiers, latest: UsagePeriod::default() }
    }

    /// Adds a sample to each tier. If the sample belongs to another period than the tier's unfinished one,
    /// that period is written first, and is lost if the write fails. Returns the error of a tier's latest
    /// write, which may have happened in an earlier call.
    pub fn add(&mut self, sample: UsagePeriod) -> Option<String> {
        for TierStore { files, error, unfinished } in &mut self.tiers {
            let start = sample.start - sample.start % files.tier.step;
            if unfinished.start != start && !unfinished.subjects.is_empty() {
                let finished = std::mem::take(unfinished);
                *error = files.append(&finished).err().map(|error| error.to_string());
            }

            unfinished.start = start;
            for (key, totals) in &sample.subjects {
                unfinished.subjects.entry(key.clone()).or_default().add(totals);
            }
        }

        self.latest = sample;
        self.tiers.iter().find_map(|tier| tier.error.clone())
    }

    /// Writes the unfinished periods.
    pub fn flush(&mut self) {
        // An empty sample at time 0 ends the period of each tier, and starts none that could be written.
        self.add(UsagePeriod::default());
    }

    /// Captures the inputs of a query from the finest tier that reaches back to its start, so that the files
    /// can be read without locking the store. A query with a step of 0 gets only the latest sample.
    pub(super) fn snapshot(&self, query: &ReadHistory, now: u64) -> Snapshot {
        let tier = Tier::for_age(now.saturating_sub(query.from));
        match self.tiers.iter().find(|store| store.files.tier == tier) {
            Some(store) if query.step > 0 => Snapshot {
                files: store.files.covering(query.from, query.to),
                unwritten: store.unfinished.clone(),
            },
            _ => Snapshot {
                files: Vec::new(),
                // The sample gets the query's start time, so that it passes the range check in `read`.
                unwritten: UsagePeriod { start: query.from, ..self.latest.clone() },
            },
        }
    }
}

impl Snapshot {
    /// Sums the usage of the selected subjects for each step of the query.
    pub(super) fn read(self, query: &ReadHistory) -> Result<History, Error> {
        let mut prefixes: Vec<&[u8]> = query.prefixes.iter().map(String::as_bytes).collect();
        prefixes.sort_unstable();
        let is_selected = |start: u64, key: &[u8]| {
            // This assumes that no prefix begins with another one. Then the only prefix that can match is the
            // last one that does not sort after the key.
            let nearest = prefixes[..prefixes.partition_point(|prefix| *prefix <= key)].last();
            (query.from..query.to).contains(&start) && nearest.is_some_and(|prefix| key.starts_with(prefix))
        };

        let mut sums = Sums::default();
        for period in self.files.iter().flat_map(|(path, length)| files::read(path, *length)) {
            for subject in
                period.subjects.into_iter().filter(|subject| is_selected(period.start, &subject.key))
            {
                let totals = UsageTotals::decode(subject.totals).unwrap_or_default();
                sums.add(query, period.start, &String::from_utf8_lossy(&subject.key), &totals)?;
            }
        }

        let UsagePeriod { start, subjects } = self.unwritten;
        for (key, totals) in subjects.iter().filter(|(key, _)| is_selected(start, key.as_bytes())) {
            sums.add(query, start, key, totals)?;
        }

        let periods = sums.steps.into_iter().map(|(start, subjects)| UsagePeriod { start, subjects });
        Ok(History { periods: periods.collect() })
    }
}

/// The result of a query while it is being accumulated.
#[derive(Default)]
struct Sums {
    /// The totals by the start of the step and the key of the subject.
    steps: BTreeMap<u64, BTreeMap<String, UsageTotals>>,
    /// The number of totals in all steps.
    points: usize,
}

impl Sums {
    fn add(&mut self, query: &ReadHistory, start: u64, key: &str, totals: &UsageTotals) -> Result<(), Error> {
        // Without the index, all copies of a task have the same key and are summed.
        let key = if query.by_copy { key } else { TaskKey::without_index(key) };
        let step_start = start - (start - query.from) % query.step.max(1);
        let step = self.steps.entry(step_start).or_default();

        if let Some(sum) = step.get_mut(key) {
            sum.add(totals);
        } else if self.points < MAX_POINTS {
            self.points += 1;
            step.insert(key.to_owned(), *totals);
        } else {
            let message = format!("the result has more than {MAX_POINTS} points from one node");
            return Err(Error::too_large(message).hint("select one job, a shorter range or a longer step"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;
    const START: u64 = 20_000 * DAY;

    fn sample(start: u64, kib: u64) -> UsagePeriod {
        let keys = ["task a web g t 0", "task a web g t 1", "task a web2 g t 0"];
        UsagePeriod {
            start,
            subjects: keys.map(|key| (key.to_owned(), UsageTotals::of_space(10, kib << 10, 0))).into(),
        }
    }

    /// Returns the offset, the sampled seconds and the peak of each step of the first day.
    fn read(store: &Store, step: u64, now: u64) -> Vec<(u64, u64, u64)> {
        let query = ReadHistory {
            prefixes: vec!["task a web ".into()],
            from: START,
            to: START + DAY,
            step,
            by_copy: false,
        };
        let periods = store.snapshot(&query, now).read(&query).expect("few points").periods;
        periods
            .iter()
            .flat_map(|it| it.subjects.values().map(|sum| (it.start - START, sum.seconds, sum.peak_kib)))
            .collect()
    }

    #[test]
    fn peaks_and_gaps_survive_a_restart_in_both_tiers() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = Store::new(dir.path().into());
        store.add(sample(START, 900));
        store.flush();
        let mut store = Store::new(dir.path().into());
        [10, 70, 1300].into_iter().for_each(|offset| drop(store.add(sample(START + offset, 5))));
        assert_eq!(read(&store, 60, START), [(0, 40, 900), (60, 20, 5), (1260, 20, 5)]);
        assert_eq!(read(&store, 600, START + 9 * DAY), [(0, 60, 900), (1200, 20, 5)]);
        assert_eq!(read(&store, 0, START), [(0, 20, 5)]);
    }

    #[test]
    fn damage_loses_only_its_own_period() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut store, file) = (Store::new(dir.path().into()), dir.path().join(format!("60s/{START}")));
        (0..4).for_each(|minute| drop(store.add(sample(START + minute * 60, 1))));
        let mut bytes = std::fs::read(&file).expect("readable");
        bytes[30] ^= 1;
        std::fs::write(&file, &bytes[..bytes.len() - 9]).expect("writable");
        store.flush();
        assert_eq!(read(&store, 60, START), [(60, 20, 1), (180, 20, 1)]);
        let mut blocked = Store::new(file);
        assert_eq!([0, 60].map(|offset| blocked.add(sample(START + offset, 1)).is_some()), [false, true]);
    }

    #[test]
    fn files_are_bounded_and_outlast_a_clock_step() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = Store::new(dir.path().into());
        (0..60).rev().for_each(|days| drop(store.add(sample(START - days * DAY, 1))));
        [900 * DAY, 60].into_iter().for_each(|offset| drop(store.add(sample(START + offset, 1))));
        assert_eq!(read(&store, 600, START), [(0, 40, 1)]);
        assert_eq!(
            ["60s", "600s"].map(|tier| dir.path().join(tier).read_dir().expect("exists").count()),
            [26, 32]
        );
    }
}
