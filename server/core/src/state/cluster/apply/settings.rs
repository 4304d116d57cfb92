//! Changes the cluster settings.

use proto::ids::JobKey;
use proto::model::{EventKind, Subject};

use crate::state::apply::ApplyResult;
use crate::state::history::events::EventDraft;
use crate::state::{Changes, Outcome, Setting, SettingChange, Settings, State};

impl State {
    /// Replaces all settings except `service_range`, whose change can be refused.
    pub(in crate::state) fn put_settings(&mut self, settings: Settings, changes: &mut Changes) -> Outcome {
        if settings.lost_run_timeout != self.settings.lost_run_timeout {
            changes.jobs.extend(self.jobs.keys_where(|job| job.runs.unreachable().next().is_some()));
        }
        self.settings = Settings { service_range: self.settings.service_range, ..settings };
        // Loading a snapshot trims events to the new limit. Trim them now so that all servers have the same
        // state.
        self.trim_events(self.settings.events_per_subject);
        Outcome::Done
    }

    /// Changes the listed settings. One invalid value rejects the whole command.
    pub(in crate::state) fn set_settings(
        &mut self,
        list: &[SettingChange],
        actor: &str,
        changes: &mut Changes,
    ) -> ApplyResult {
        let after = self.settings.with_changes(list)?;
        let before = self.settings.clone();
        let replaced = self.set_service_range(after.service_range)?;
        self.put_settings(after, changes);
        if before.preemption != self.settings.preemption {
            // Blocked jobs may now be placed by preemption.
            changes.jobs.extend(self.blocked_jobs());
        }
        for setting in Setting::ALL {
            let (old, new) = (setting.get(&before), setting.get(&self.settings));
            if old != new {
                let mut text =
                    format!("setting {} was changed from {old} to {new} by {actor}", setting.name());
                if setting == Setting::ServiceRange && replaced > 0 {
                    text.push_str(&format!("; {replaced} addresses have changed"));
                }
                self.record(changes, EventDraft::info(EventKind::SettingChanged, Subject::default(), text));
            }
        }
        Ok(self.written(before != self.settings))
    }

    pub(in crate::state) fn blocked_jobs(&self) -> Vec<JobKey> {
        self.jobs.keys_where(|job| job.groups.values().any(|group| group.wait.is_some()))
    }
}
