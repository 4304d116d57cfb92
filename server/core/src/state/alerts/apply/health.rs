//! Appends to the health history of jobs.

use proto::ids::JobKey;
use proto::model::HealthInterval;

use crate::state::{Outcome, State, uptime};

impl State {
    /// Appends an interval to each job's health history. Unknown jobs are skipped.
    pub(in crate::state) fn record_job_health(&mut self, jobs: Vec<(JobKey, HealthInterval)>) -> Outcome {
        for (key, mut interval) in jobs {
            interval.since = interval.since.min(self.now);
            if let Some(record) = self.jobs.get_mut(&key) {
                record.health = uptime::append(&record.health, interval).into();
            }
        }
        Outcome::Done
    }
}

#[cfg(test)]
mod tests {
    use proto::model::Health;
    use proto::time::Timestamp;

    use super::*;
    use crate::state::Kind;
    use crate::testing::World;

    #[test]
    fn interval_start_is_clamped_and_unknown_jobs_are_skipped() {
        let mut world = World::new(1);
        let since = Timestamp(u64::MAX);
        let failing = HealthInterval {
            health: Health::Failing,
            since,
            message: "exit code 7".into(),
            times: 1,
            breaks_ms: 0,
        };
        let (web, gone) = (JobKey::new("default", "web"), JobKey::new("default", "gone"));
        world.put(crate::testing::job("web", 1));
        world.apply(Kind::RecordJobHealth(vec![(web.clone(), failing.clone()), (gone.clone(), failing)]));
        let history = &world.state.jobs.get(&web).expect("the job exists").health;
        assert_eq!((history.len(), history[0].since), (1, world.state.now));
        assert!(world.state.jobs.get(&gone).is_none());
    }
}
