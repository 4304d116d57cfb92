//! Verifies that a fenced slot never runs twice at the same time, using a journal and one lock file per slot
//! outside the cluster.
//!
//! A killed task cannot log its exit. Each task therefore holds a `flock` while it runs, and a task that
//! finds the lock taken logs the overlap. The kernel releases the lock however the process exits.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub(crate) struct Slots {
    dir: PathBuf,
    name: String,
}

/// One entry of the journal.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Line {
    event: String,
    slot: String,
    node: String,
    pid: u32,
    token: u64,
    /// Seconds since the host booted, including time spent suspended.
    at: f64,
}

impl Slots {
    /// Creates the journal and the lock files for a job with `count` slots.
    pub(crate) fn create(dir: &Path, name: &str, count: u32) -> Self {
        let slots = Self { dir: dir.to_owned(), name: name.to_owned() };
        let mut files: Vec<_> = (0..count).map(|slot| slots.file(&slot.to_string())).collect();
        files.push(slots.file("book"));
        for file in files {
            std::fs::write(&file, "").expect("writable");
            // A root agent runs tasks as an unprivileged user.
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o666)).expect("set permissions");
        }
        slots
    }

    fn file(&self, suffix: &str) -> PathBuf {
        self.dir.join(format!("{}.{suffix}", self.name))
    }

    /// Returns the task's shell script. With `ignores_sigterm`, the task ignores SIGTERM and never logs its
    /// exit.
    pub(crate) fn script(&self, ignores_sigterm: bool) -> String {
        let trap = if ignores_sigterm { "''" } else { "'say stop; exit 0'" };
        let (journal, lock) = (self.file("book"), self.file("$MINIJOB_ALLOC_INDEX"));
        let (journal, lock) = (journal.display(), lock.display());
        format!(
            "say() {{ read up rest < /proc/uptime; \
             echo \"$1 $MINIJOB_ALLOC_INDEX $MINIJOB_NODE_NAME $$ 0$MINIJOB_FENCE_TOKEN $up\" >> {journal}; }}\n\
             exec 9>>\"{lock}\"\n\
             flock --nonblock 9 || {{ say twice; flock 9; }}\n\
             trap {trap} TERM\n\
             say start\n\
             sleep 200000 9>&- &\n\
             wait\n"
        )
    }

    pub(crate) fn lines(&self) -> Vec<Line> {
        let text = std::fs::read_to_string(self.file("book")).expect("readable");
        let read = |line: &str| parse_line(line).unwrap_or_else(|| panic!("invalid journal line: {line:?}"));
        text.lines().map(read).collect()
    }

    /// Checks that no task started while another ran in its slot, and that fence tokens never decreased.
    /// Returns the number of starts.
    ///
    /// # Errors
    /// Describes the violation, with the whole journal.
    pub(crate) fn check_no_overlap(&self) -> Result<usize, String> {
        let lines = self.lines();
        let violation = find_violation(&lines);
        violation.map_or_else(
            || Ok(lines.iter().filter(|line| line.event == "start").count()),
            |violation| Err(format!("{}: {violation}\nin {lines:#?}", self.name)),
        )
    }

    /// Returns the nodes on which the job has run.
    pub(crate) fn nodes(&self) -> BTreeSet<String> {
        self.lines().into_iter().map(|line| line.node).collect()
    }
}

fn parse_line(line: &str) -> Option<Line> {
    let args: Vec<&str> = line.split(' ').collect();
    let [event, slot, node, pid, token, at] = args[..] else { return None };
    let (event, slot, node) = (event.to_owned(), slot.to_owned(), node.to_owned());
    Some(Line { event, slot, node, pid: pid.parse().ok()?, token: token.parse().ok()?, at: at.parse().ok()? })
}

fn find_violation(lines: &[Line]) -> Option<String> {
    let slots: BTreeSet<&String> = lines.iter().map(|line| &line.slot).collect();
    slots.into_iter().find_map(|slot| {
        let mut of_slot = lines.iter().filter(|line| line.slot == *slot);
        let mut last: Option<&Line> = None;
        of_slot.find_map(|line| {
            let before = last.replace(line);
            match (line.event.as_str(), before) {
                ("twice", before) => {
                    Some(format!("{line:?} started while another ran; before it {before:?}"))
                }
                ("stop", Some(before)) if before.pid != line.pid => {
                    Some(format!("{line:?} ended after {before:?} had started"))
                }
                ("start", Some(before)) if before.token > line.token => {
                    Some(format!("{line:?} is older than {before:?}, and started later"))
                }
                _ => None,
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use ::support::process::signal;
    use ::support::wait::{DEFAULT_TIMEOUT, until};
    use nix::sys::signal::Signal;

    use super::*;

    /// Starts a task with the environment that an agent would give it.
    fn task(slots: &Slots, token: u32, ignores_sigterm: bool) -> Child {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &slots.script(ignores_sigterm)]).env("MINIJOB_ALLOC_INDEX", "0");
        command.env("MINIJOB_NODE_NAME", format!("n{token}")).env("MINIJOB_FENCE_TOKEN", token.to_string());
        command.spawn().expect("there is a shell")
    }

    fn wait_for_lines(slots: &Slots, expected: usize) {
        until(DEFAULT_TIMEOUT, "the journal has the expected lines", || {
            let lines = slots.lines();
            if lines.len() == expected { Ok(()) } else { Err(format!("{lines:?}")) }
        });
    }

    /// Signals a task and kills its `sleep` child.
    fn kill_task(mut task: Child, sig: Signal) {
        let children = format!("/proc/{0}/task/{0}/children", task.id());
        let children = std::fs::read_to_string(children).unwrap_or_default();
        signal(task.id(), sig);
        task.wait().expect("wait for the task");
        children
            .split_whitespace()
            .filter_map(|pid| pid.parse().ok())
            .for_each(|pid| signal(pid, Signal::SIGKILL));
    }

    #[test]
    fn sequential_tasks_pass_however_they_exit() {
        let dir = tempfile::tempdir().expect("a directory");
        let slots = Slots::create(dir.path(), "once", 1);
        for (token, ignores_sigterm, sig, lines) in
            [(1, false, Signal::SIGTERM, 1), (2, true, Signal::SIGKILL, 3), (3, false, Signal::SIGKILL, 4)]
        {
            let task = task(&slots, token, ignores_sigterm);
            wait_for_lines(&slots, lines);
            kill_task(task, sig);

            // A child that the shell has just forked holds the lock until it closes its copy of the descriptor.
            let lock = std::fs::File::open(slots.file("0")).expect("readable");
            until(DEFAULT_TIMEOUT, "the slot's lock is free", || {
                lock.try_lock().map_err(|error| error.to_string())
            });
        }
        assert_eq!(slots.check_no_overlap(), Ok(3));
        assert_eq!(slots.nodes().len(), 3);
    }

    #[test]
    fn detects_overlapping_tasks() {
        let dir = tempfile::tempdir().expect("a directory");
        let slots = Slots::create(dir.path(), "once", 1);
        let first = task(&slots, 1, true);
        wait_for_lines(&slots, 1);
        let second = task(&slots, 2, true);
        wait_for_lines(&slots, 2);
        let found = slots.check_no_overlap().expect_err("two ran");
        assert!(found.contains("started while another ran"), "{found}");
        kill_task(first, Signal::SIGKILL);
        kill_task(second, Signal::SIGKILL);
    }

    #[test]
    fn detects_late_exit_and_decreasing_token() {
        let line = |event: &str, pid, token| Line {
            event: event.into(),
            slot: "0".into(),
            node: "n0".into(),
            pid,
            token,
            at: 0.0,
        };
        assert_eq!(find_violation(&[line("start", 1, 1), line("start", 2, 1), line("stop", 2, 1)]), None);
        assert!(find_violation(&[line("start", 1, 1), line("start", 2, 2), line("stop", 1, 1)]).is_some());
        assert!(find_violation(&[line("start", 1, 2), line("start", 2, 1)]).is_some());
    }
}
