//! Runs the health checks of an allocation's tasks as [`client_core::checks`] schedules them.

use std::collections::BTreeMap;
use std::sync::Arc;

use client_core::checks::{CheckState, Consequence, Question, overall, questions};
use client_core::task_machine::{Phase, TaskEvent};
use client_core::{registry, restart};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use proto::model::Verdict;
use proto::time::BootTime;

use super::alloc::Alloc;
use crate::runner::checks::{Address, Answer, Target};
use crate::runner::tasks::folders::Folders;
use crate::runner::tasks::perform::attempt_id;

/// What is asked of the tasks of one allocation, and what they have said.
#[derive(Default)]
pub(super) struct Health {
    tasks: BTreeMap<String, Asked>,
    open: FuturesUnordered<BoxFuture<'static, Answered>>,
}

/// One attempt that is asked.
struct Asked {
    target: Arc<Target>,
    checks: Vec<One>,
}

struct One {
    question: Arc<Question>,
    state: CheckState,
    /// Whether the answer to the last question is still to come.
    is_open: bool,
}

/// An answer, and to what.
pub(super) struct Answered {
    target: Arc<Target>,
    check: usize,
    at: BootTime,
    answer: Answer,
}

impl Health {
    /// Returns what is asked of a task, and what it has said.
    pub(super) fn asked(&self, task: &str) -> registry::Asked<'_> {
        let checks = self.tasks.get(task).into_iter().flat_map(|asked| &asked.checks);
        checks.map(|one| (&*one.question, &one.state)).collect()
    }

    /// Returns when the next question is due; none while all are open.
    pub(super) fn next_at(&self) -> Option<BootTime> {
        let checks = self.tasks.values().flat_map(|asked| &asked.checks);
        checks.filter(|one| !one.is_open).map(|one| one.state.next_at).min()
    }
}

/// Waits for the next answer; for ever where nothing was asked. Cancel safe.
pub(super) async fn next(health: &mut Option<Box<Health>>) -> Answered {
    if let Some(health) = health
        && let Some(answered) = health.open.next().await
    {
        return answered;
    }
    std::future::pending().await
}

impl Alloc {
    /// Begins to ask a task that has come to run, and ends that with its attempt.
    pub(super) fn attend(&mut self, name: &str) {
        let Some(task) = self.record.tasks.get_mut(name) else { return };
        let known = self.health.as_ref().and_then(|health| health.tasks.get(name));
        let known = known.map(|asked| asked.target.id.attempt);
        if task.phase != Phase::Running {
            if task.unwell.is_none() {
                task.checked = None;
            }
            if let Some(health) = self.health.as_mut().filter(|_| known.is_some()) {
                health.tasks.remove(name);
            }
            return;
        }
        if known == Some(task.attempt) {
            return;
        }
        let id = attempt_id(self.record.id, name, task.attempt);
        let folder = Folders::of(&self.shared.tasks.store.folder(self.record.id), name).task;
        let has_own = self.shared.tasks.driver.has_health(&id);
        let now = self.shared.now();
        let begin = |(number, question): (usize, Question)| {
            let seed = restart::seed(self.record.id, name, number as u32);
            let share = (seed % 1024) as f64 / 1024.0;
            let state = CheckState::begin(&question.check, !self.is_found, share, now.boot);
            One { question: Arc::new(question), state, is_open: false }
        };
        let checks: Vec<One> =
            questions(&self.spec.group, name, has_own).into_iter().enumerate().map(begin).collect();
        task.checked = overall(checks.iter().map(|one| &one.state), None, now);
        if !checks.is_empty() {
            let target = Arc::new(Target::new(id, task.pid, folder));
            let health = self.health.get_or_insert_default();
            health.tasks.insert(name.to_owned(), Asked { target, checks });
        }
    }

    /// Asks what the spec says now. What was known of tasks that run holds until they have answered.
    pub(super) fn attend_anew(&mut self) {
        self.health = None;
        let was_found = std::mem::replace(&mut self.is_found, true);
        for name in self.record.tasks.keys().cloned().collect::<Vec<_>>() {
            self.attend(&name);
            self.keep_files(&name);
        }
        self.is_found = was_found;
    }

    /// Asks what is due.
    pub(super) fn ask_due(&mut self) {
        let Some(health) = self.health.as_deref_mut() else { return };
        let now = self.shared.clock.boot();
        for asked in health.tasks.values_mut() {
            let checks = asked.checks.iter_mut().enumerate();
            for (check, one) in checks.filter(|(_, one)| !one.is_open && one.state.next_at <= now) {
                one.is_open = true;
                let address =
                    one.question.port.as_ref().and_then(|port| address(&self.shared, &self.spec, port));
                let (asker, question, target) =
                    (self.shared.asker.clone(), one.question.clone(), asked.target.clone());
                health.open.push(Box::pin(async move {
                    let (at, answer) = asker.ask(&target, &question.check, address).await;
                    Answered { target, check, at, answer }
                }));
            }
        }
    }

    /// Takes in an answer. Servers, and siblings that wait for it, hear of it when it changes what is known of the task.
    pub(super) async fn take_answer(&mut self, answered: Answered) {
        let Answered { target, check, at, answer } = answered;
        let name = &target.id.task;
        let asked = self.health.as_mut().and_then(|health| health.tasks.get_mut(name));
        // Not of an attempt that has ended meanwhile, nor to what is not asked any more.
        let Some(asked) = asked.filter(|asked| Arc::ptr_eq(&asked.target, &target)) else { return };
        let (Some(one), Some(task)) = (asked.checks.get_mut(check), self.record.tasks.get_mut(name)) else {
            return;
        };
        one.is_open = false;
        let Question { check, restart, .. } = &*one.question;
        let state = one.state.clone();
        let (state, consequence) = match answer {
            Answer::Good => state.answered(check, *restart, None, at),
            Answer::Bad(why) => state.answered(check, *restart, Some(why), at),
            Answer::None => (state.unanswered(check, None, at), Consequence::None),
            Answer::Early(why) => (state.unanswered(check, Some(why), at), Consequence::None),
        };
        let has_turned = one.state.verdict != state.verdict;
        one.state = state;
        let why = one.state.why.clone();
        let checked =
            overall(asked.checks.iter().map(|one| &one.state), task.checked.as_ref(), self.shared.now());
        if consequence == Consequence::Restart {
            let event = TaskEvent::CheckFailed { attempt: target.id.attempt, why };
            task.checked = checked;
            return self.happen(vec![(name.clone(), event)]).await;
        }
        if task.checked == checked {
            // One check of several: that is news for a registry alone.
            if has_turned {
                self.announce();
            }
            return;
        }
        if let Some(checked) = &checked {
            let (verdict, why) = (checked.verdict.word(), &checked.why);
            match checked.verdict {
                Verdict::Failing => tracing::warn!(attempt = %target.id, verdict, why, "is checked"),
                _ => tracing::info!(attempt = %target.id, verdict, why, "is checked"),
            }
        }
        task.checked = checked;
        self.happen(Vec::new()).await;
    }
}

/// Returns where others reach a port: there it is asked, too.
fn address(shared: &super::alloc::Shared, spec: &client_core::spec::Spec, port: &str) -> Option<Address> {
    let number = *spec.ports.get(port)?;
    let only = spec.group.ports.get(port)?.address;
    let host = only.map_or_else(|| shared.tasks.local.borrow().node.address.clone(), |at| at.to_string());
    Some((host.trim_matches(['[', ']']).to_owned(), number))
}
