//! The user IDs that the servers allocate to jobs.

use proto::ids::JobKey;
use proto::model::JOB_UIDS;

use crate::state::Jobs;

/// The number of purged jobs that keep their UID, because their files may still be on the nodes.
const MAX_PURGED: usize = 10_000;

/// The UID of each job. No two jobs have the same one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobUids {
    by_job: imbl::OrdMap<JobKey, u32>,
    used: imbl::OrdSet<u32>,
}

impl JobUids {
    #[must_use]
    pub fn get(&self, job: &JobKey) -> Option<u32> {
        self.by_job.get(job).copied()
    }

    pub(in crate::state) fn iter(&self) -> impl Iterator<Item = (&JobKey, u32)> {
        self.by_job.iter().map(|(job, uid)| (job, *uid))
    }

    /// Returns `false` and changes nothing if the UID is taken or out of range, or the job already has one.
    pub(in crate::state) fn insert(&mut self, job: &JobKey, uid: u32) -> bool {
        let is_free = JOB_UIDS.contains(&uid) && !self.used.contains(&uid) && !self.by_job.contains_key(job);
        if is_free {
            self.used.insert(uid);
            self.by_job.insert(job.clone(), uid);
        }
        is_free
    }

    /// Gives a UID to a job that is not yet in `jobs`, unless it has kept one. The search starts at a hash of
    /// the name, so that a job usually has the same UID in a rebuilt cluster.
    pub(super) fn allocate(&mut self, job: &JobKey, jobs: &Jobs) {
        if self.by_job.contains_key(job) {
            return;
        }
        if self.by_job.len() >= jobs.len() + MAX_PURGED {
            // Start in the job's namespace, so that creating and purging jobs releases the UIDs of that namespace.
            let keys = self.by_job.range(JobKey::new(&job.namespace, "")..).map(|(key, _)| key);
            let purged = keys.chain(self.by_job.keys()).find(|key| jobs.get(key).is_none()).cloned();
            if let Some(uid) = purged.and_then(|key| self.by_job.remove(&key)) {
                self.used.remove(&uid);
            }
        }
        let hash = crc32fast::hash(format!("{}/{}", job.namespace, job.name).as_bytes());
        let first = JOB_UIDS.start + hash % (JOB_UIDS.end - JOB_UIDS.start);
        (first..JOB_UIDS.end)
            .chain(JOB_UIDS)
            .any(|uid| uid != jobspec::sandbox::UID && self.insert(job, uid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uid_is_unique_and_survives_the_churn_of_another_namespace() {
        let (web, rival, jobs) = (JobKey::new("a", "web"), JobKey::new("b", "rival"), Jobs::default());
        let mut alone = JobUids::default();
        alone.allocate(&web, &jobs);
        let first_choice = alone.get(&web).unwrap();

        let mut uids = JobUids::default();
        assert!(uids.insert(&rival, first_choice));
        uids.allocate(&web, &jobs);
        for number in 0..MAX_PURGED + 5 {
            uids.allocate(&JobKey::new("b", number.to_string()), &jobs);
        }
        uids.allocate(&web, &jobs);
        assert_eq!(uids.get(&web), Some(first_choice + 1));
        assert_eq!((uids.by_job.len(), uids.used.len()), (MAX_PURGED, MAX_PURGED));
    }
}
