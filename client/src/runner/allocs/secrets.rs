//! Stores the secrets of the allocations that have not ended, and removes those of the others.

use std::collections::{BTreeMap, BTreeSet};

use client_core::assignments::{Action, Secrets};
use client_core::task_machine::TaskEvent;
use pool::{Owner, Permit};
use proto::ids::AllocId;
use proto::model::ExitReason;

use super::alloc::Alloc;
use super::manager::Manager;
use crate::node::problems::Problem;
use crate::runner::tasks::secrets::redactor;
use crate::store::secrets;

/// The secrets that this agent process has received. Keeping them allows a failed write to be repeated.
#[derive(Default)]
pub(super) struct ReceivedSecrets {
    by_alloc: BTreeMap<AllocId, Secrets>,
    /// Each allocation's part of the limit on the size of secrets.
    permits: BTreeMap<AllocId, Permit>,
    /// Whether the last sweep left no directory.
    is_clean: bool,
}

impl Alloc {
    /// Redacts the message of a failed start, which may quote a template's data.
    pub(super) fn redact(&self, task: &str, event: &mut TaskEvent) {
        if let TaskEvent::StartFailed { reason, .. } | TaskEvent::PrepareFailed { reason } = event
            && let ExitReason::StartFailed { message, .. } = reason
            && self.spec.group.has_secrets()
        {
            *message = redactor(&self.shared.tasks.store.alloc_dir(self.record.id), task).text(message);
        }
    }
}

impl Manager {
    /// Passes the registry logins to the driver, which keeps them in memory only.
    fn receive_logins(&self, secrets: &mut BTreeMap<AllocId, Secrets>, actions: &[Action]) {
        for (id, secrets) in secrets.iter_mut().filter(|(_, secrets)| !secrets.logins.is_empty()) {
            let logins = std::mem::take(&mut secrets.logins);
            let is_new = |action: &Action| matches!(action, Action::Start(new, _) if new == id);
            if self.allocs.contains_key(id) || actions.iter().any(is_new) {
                self.shared.tasks.driver.containers().set_logins(*id, logins);
            }
        }
        secrets.retain(|_, secrets| *secrets != Secrets::default());
    }

    /// Stores the secrets of an assignment message. This precedes its `actions`, which may start tasks.
    pub(super) async fn receive_secrets(
        &mut self,
        mut secrets: BTreeMap<AllocId, Secrets>,
        actions: &[Action],
    ) {
        self.receive_logins(&mut secrets, actions);
        let mut starting = BTreeMap::new();
        for action in actions {
            match action {
                Action::Start(id, spec) if self.shutdown.is_none() => {
                    starting.extend([(*id, spec.job_key())])
                }
                Action::KeepConflicting(id) => drop(secrets.remove(id)),
                _ => {}
            }
        }
        for (id, secrets) in &mut secrets {
            let job = starting.get(id).cloned().or_else(|| Some(self.allocs.get(id)?.view().spec.job_key()));
            if let Some(job) = job {
                self.limit_secrets(*id, &Owner::Job(job), secrets);
            }
        }
        self.secrets.by_alloc.extend(secrets);
        self.sync_secrets(starting.into_keys().collect()).await;
    }

    /// Replaces the values with errors if they exceed the job's share, because all jobs use one tmpfs.
    fn limit_secrets(&mut self, id: AllocId, owner: &Owner, secrets: &mut Secrets) {
        self.secrets.permits.remove(&id);
        let bytes: usize = secrets.values.0.values().map(|value| value.len()).sum();
        match self.shared.tasks.limits.secrets.try_acquire(owner, bytes.div_ceil(1024)) {
            Ok(permit) => self.secrets.permits.extend([(id, permit)]),
            Err(exhausted) => {
                let names = std::mem::take(&mut secrets.values.0).into_keys();
                secrets.errors.extend(names.map(|name| (name, exhausted.to_string())));
            }
        }
    }

    /// Brings the stored secrets in line with the allocations, and with those in `live` that are about to start.
    pub(super) async fn sync_secrets(&mut self, mut live: BTreeSet<AllocId>) {
        if self.secrets.is_clean && self.secrets.by_alloc.is_empty() {
            return;
        }
        // The allocations that a host shutdown has halted resume if the host does not reboot after all.
        let running =
            self.allocs.iter().filter(|(_, handle)| !handle.view().lasting_status().state.is_terminal());
        live.extend(running.map(|(id, _)| *id));
        self.secrets.by_alloc.retain(|id, _| live.contains(id));
        self.secrets.permits.retain(|id, _| live.contains(id));
        let (store, all) = (self.shared.tasks.store.clone(), self.secrets.by_alloc.clone());
        let sync = move || {
            let errors: Vec<_> =
                all.iter().filter_map(|(id, it)| secrets::save(&store, *id, it).err()).collect();
            (errors, secrets::sweep(&store, &live))
        };
        let Ok((errors, has_any)) = self.shared.tasks.run_blocking(sync).await else { return };
        self.secrets.is_clean = !has_any;
        self.shared.tasks.secrets_received.send_replace(self.secrets.by_alloc.keys().copied().collect());
        let problem =
            |error| Problem::new(format!("cannot store secrets, so their tasks cannot start: {error}"));
        self.shared.tasks.conditions.set("secrets", errors.first().map(problem));
    }
}
