//! That a job can be written as a job file: whatever another tool allows, a job is nothing that a job file could not say.

use jobspec::jobfile;
use proto::model::Job;

/// What the reader of job files would refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Diagnostic {
    /// The group that it is about; none: the whole job.
    pub group: Option<String>,
    pub message: String,
    pub hint: String,
}

/// Returns what the reader of job files would refuse of a job.
///
/// What other tools allow is checked where it is read; this is for what nobody thought of.
pub(super) fn faults(job: &Job) -> Vec<Diagnostic> {
    const HINT: &str = "`minijob convert` makes nothing that `minijob run` would refuse";
    let text = jobfile::explain(job);
    let fault = |group, message: String, hint: &str| Diagnostic { group, message, hint: hint.to_owned() };
    match jobfile::parse("the job file", &text) {
        Ok(read) if read.as_slice() == std::slice::from_ref(job) => Vec::new(),
        Ok(_) => vec![fault(None, "this cannot be written as a job file without a change".to_owned(), HINT)],
        Err(faults) => {
            let told = faults.0.iter().map(|wrong| {
                let hint = if wrong.hint.is_empty() { HINT } else { &wrong.hint };
                let group = group_at(&text, wrong.line).map(str::to_owned);
                fault(group, format!("no job can have this: {}", wrong.message), hint)
            });
            told.collect()
        }
    }
}

/// Returns the group that a line of a written job is about.
fn group_at(text: &str, line: u32) -> Option<&str> {
    let before: Vec<&str> = text.lines().take(line as usize).collect();
    let name = |line: &&&str| line.starts_with("  ") && !line.starts_with("   ") && line.ends_with(':');
    before.iter().rev().find(name).map(|line| line.trim().trim_end_matches(':').trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::ids::JobKey;
    use proto::model::{Group, JobType, Task};

    use super::*;

    #[test]
    fn what_a_job_file_could_not_say_is_a_fault_of_its_group() {
        let group = |name: &str, command: &str| {
            let tasks = BTreeMap::from([(name.to_owned(), Task::new(command))]);
            (name.to_owned(), Group::new(JobType::Service, tasks))
        };
        let groups = BTreeMap::from([group("a", "/bin/a"), group("on", "echo hello")]);
        let job = Job::new(JobKey::new("default", "x"), JobType::Service, groups);
        let faults = faults(&job);
        assert_eq!(faults.len(), 1, "{faults:?}");
        assert_eq!(faults[0].group.as_deref(), Some("on"));
        assert!(faults[0].message.contains("`echo hello`"), "{faults:?}");
        assert!(faults[0].hint.contains("args: [hello]"), "{faults:?}");
    }
}
