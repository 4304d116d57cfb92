//! Appends to the health history of jobs.

use proto::ids::JobKey;
use proto::model::HealthInterval;

use crate::state::uptime;
use crate::state::{Outcome, State};

impl State {
    /// Notes how jobs are from now on. One that is gone has no health.
    pub(super) fn note_health(&mut self, jobs: Vec<(JobKey, HealthInterval)>) -> Outcome {
        for (key, mut interval) in jobs {
            interval.since = interval.since.min(self.now);
            if let Some(record) = self.jobs.get_mut(&key) {
                record.health = uptime::with(&record.health, interval).into();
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
    fn nothing_begins_later_than_now_and_a_job_that_is_gone_has_no_health() {
        let mut world = World::new(1);
        let since = Timestamp(u64::MAX);
        let failing = HealthInterval {
            health: Health::Failing,
            since,
            why: "exit code 7".into(),
            times: 1,
            breaks_ms: 0,
        };
        let (web, gone) = (JobKey::new("default", "web"), JobKey::new("default", "gone"));
        world.put(crate::testing::job("web", 1));
        world.apply(Kind::NoteHealth(vec![(web.clone(), failing.clone()), (gone.clone(), failing)]));
        let kept = &world.state.jobs.get(&web).expect("it").health;
        assert_eq!((kept.len(), kept[0].since), (1, world.state.now));
        assert!(world.state.jobs.get(&gone).is_none());
    }
}
