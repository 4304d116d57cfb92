//! Records commands in the audit log.

use std::collections::BTreeSet;

use proto::ids::{JobKey, NodeId};
use proto::model::Eligibility;
use proto::model::access::show_scopes;
use proto::token::short_hash;
use proto::view::{AuditEntry, AuditResult};

use crate::state::command::SERVER_ACTOR;
use crate::state::history::audit::UNCHANGED;
use crate::state::ingress::IngressChange;
use crate::state::secrets::referenced;
use crate::state::{
    AlertChange, AuditLog, Command, DeploymentAction, DrainStep, EnrollmentChange, Kind, Outcome, State,
};

impl State {
    /// Returns the audit entry for a command that is about to be applied, or `None` for routine work of the
    /// servers and agents.
    pub(in crate::state) fn audit_draft(&self, command: &Command) -> Option<AuditEntry> {
        let is_internal = command.actor == SERVER_ACTOR && command.source.is_empty();
        if is_internal && !matches!(command.kind, Kind::PutAuthority(_) | Kind::Recover { .. }) {
            return None;
        }
        let (action, target) = self.describe(&command.kind)?;
        let (actor, source) = (command.actor.clone(), command.source.clone());
        let message = match &command.kind {
            Kind::DrainNode { step: DrainStep::Begin { message, .. }, .. } if !message.is_empty() => {
                format!("reason: {message}")
            }
            _ => String::new(),
        };
        let action = action.to_owned();
        Some(AuditEntry { actor, source, action, target, message, count: 1, ..AuditEntry::default() })
    }

    /// Completes a draft with the outcome of its command, and appends it.
    pub(in crate::state) fn audit_outcome(&mut self, draft: AuditEntry, outcome: &Outcome) {
        let (result, message) = match outcome {
            Outcome::Rejected(rejection) => (AuditResult::Failed, rejection.message.clone()),
            Outcome::Run { id, is_new: true } => (AuditResult::Ok, format!("run {id}")),
            Outcome::Written { changed: false, .. } | Outcome::Run { .. } => {
                (AuditResult::Ok, UNCHANGED.to_owned())
            }
            Outcome::Written { version, .. } if version.0 > 0 => {
                (AuditResult::Ok, format!("version {version}"))
            }
            _ => (AuditResult::Ok, draft.message),
        };
        self.audit.push(AuditEntry { time: self.now, result, message, ..draft });
    }

    pub(in crate::state) fn append_audit(&mut self, entries: Vec<AuditEntry>) -> Outcome {
        entries.into_iter().for_each(|entry| self.audit.push(AuditEntry { id: 0, time: self.now, ..entry }));
        Outcome::Done
    }

    /// Returns the log that a restore of `backup` leaves. A restore never erases entries. The entries of
    /// another cluster's backup come first, and all entries then get new IDs.
    pub(in crate::state) fn audit_after_restore(&self, backup: &Self) -> AuditLog {
        if self.shares_lineage(backup) {
            return self.audit.clone();
        }
        let mut log = AuditLog::default();
        for entry in backup.audit.after(0).chain(self.audit.after(0)) {
            log.push(AuditEntry { id: self.audit.last_id().saturating_add(1), ..AuditEntry::clone(entry) });
        }
        log
    }

    /// Returns the action and the target of a command. Neither may contain a job's definition, a secret or a
    /// token. The match has no wildcard, so that every new command must be classified.
    #[rustfmt::skip]
    fn describe(&self, kind: &Kind) -> Option<(&'static str, String)> {
        let node = |id: &NodeId| self.node_name(*id);
        Some(match kind {
            Kind::PutJob { job, .. } => ("job run", name(&job.key)),
            Kind::StopJob { key, purge } => (if *purge { "job purge" } else { "job stop" }, name(key)),
            Kind::ScaleJob { key, group, count } => ("job scale", format!("{} to {count}", part(key, Some(group)))),
            Kind::StartJob { key } => ("job start", name(key)),
            Kind::RevertJob { key, to: None } => ("job revert", name(key)),
            Kind::RevertJob { key, to: Some(to) } => ("job revert", format!("{} to version {to}", name(key))),
            Kind::RestartJob { key, group, .. } => ("job restart", part(key, group.as_ref())),
            Kind::RenewImages { key, restart: Some(it), .. } => ("job restart", part(key, it.group.as_ref())),
            Kind::RenewImages { key, .. } => ("job pull", name(key)),
            Kind::ChangeDeployment { key, action, .. } => (deployment_action(*action), name(key)),
            Kind::StartRun { key, parameters, .. } => (if parameters.is_empty() { "job trigger" } else { "job dispatch" }, name(key)),
            Kind::RestartAlloc { alloc } => ("alloc restart", self.audit_name(*alloc)),
            Kind::Rebalance { moves, allow_downtime } => {
                let moves = moves.iter().map(|(alloc, to)| format!("{} to {}", self.audit_name(*alloc), node(to)));
                let prefix = if *allow_downtime { "with downtime: " } else { "" };
                ("job rebalance", format!("{prefix}{}", moves.collect::<Vec<_>>().join(", ")))
            }
            Kind::RebindVolume { key, group, index, to } => {
                let slots = part(key, group.as_ref()) + &index.map(|index| format!(".{index}")).unwrap_or_default();
                to.map_or(("volume release", slots.clone()), |to| ("volume move", format!("{slots} to {}", node(&to))))
            }
            // Their handlers write the entry before an agent touches any data.
            Kind::TransferVolumes { .. } | Kind::RemoveVolume { .. } | Kind::ReportUpload { .. } => return None,
            Kind::PutLogin { id, login } => (if login.is_some() { "login set" } else { "login remove" }, id.label()),
            Kind::ReplaceNode { old, new } => ("node replace", format!("{} with {}", node(old), node(new))),
            Kind::AcceptData { key, node: id, .. } => ("volume accept", format!("{} on {}", name(key), node(id))),
            Kind::ChangeAlerts(change) => alert_change(change)?,
            Kind::NodeEligibility { node: id, eligibility: Eligibility::Eligible } => ("node uncordon", node(id)),
            Kind::NodeEligibility { node: id, .. } => ("node cordon", node(id)),
            Kind::DrainNode { node: id, step: DrainStep::Cancel } => ("node cancel-drain", node(id)),
            Kind::DrainNode { node: id, .. } => ("node drain", node(id)),
            Kind::PurgeNode { node: id } => ("node purge", node(id)),
            Kind::StopUnknown { node: id, .. } => ("node stop-unknown", node(id)),
            Kind::SetSettings(changes) => {
                let changes = changes.iter().map(|it| format!("{}={}", it.setting.name(), it.value));
                ("settings set", changes.collect::<Vec<_>>().join(" "))
            }
            Kind::ResumeRescheduling => ("reschedule resume", String::new()),
            Kind::PutAuthority(_) => ("key rotate", self.credentials.authority.as_ref().map(|_| "cluster key".to_owned())?),
            Kind::CreateToken { spec, hash } => {
                let scopes = if spec.scopes.is_empty() { String::new() } else { format!(" in {}", show_scopes(&spec.scopes)) };
                ("token create", format!("{} ({}{scopes}, hash {})", spec.name, spec.role.as_str(), short_hash(hash)))
            }
            Kind::RotateToken { spec, hash, .. } => ("token rotate", format!("{} (hash {})", spec.name, short_hash(hash))),
            Kind::LogOut { .. } => ("logout", String::new()),
            Kind::RevokeToken { name } => ("token revoke", name.clone()),
            Kind::PutOperatorToken(_) => ("token rotate", "admin".to_owned()),
            Kind::RevokeMember { revoked: Some(it), .. } => ("member revoke", format!("{} {}", it.role, it.name)),
            Kind::RevokeMember { id, revoked: None } => {
                ("member reinstate", self.credentials.revoked.get(id).map(|it| format!("{} {}", it.role, it.name))?)
            }
            Kind::ChangeIngress(change) => ingress_change(change, node)?,
            Kind::Enrollment(change) => enrollment_change(change),
            Kind::PutSecrets { values, no_rollback } => {
                let names: Vec<String> = values.iter().map(|(id, _)| name(id)).collect();
                ("secret set", format!("{}{}", names.join(", "), if *no_rollback { " without rollback" } else { "" }))
            }
            Kind::RemoveSecret { id } => ("secret rm", name(id)),
            Kind::Restore { .. } => ("snapshot restore", String::new()),
            Kind::Recover { survivor, .. } => ("raft recover", survivor.clone()),
            Kind::EstablishLeadership { .. } | Kind::StepClock { .. } | Kind::Tick | Kind::AdvanceSchedules(_) | Kind::PutMonitored { .. }
            | Kind::Watchdog(_) | Kind::RecordJobHealth(_) | Kind::ApplyPlan(_) | Kind::RegisterNode { .. } | Kind::NodeLiveness(_)
            | Kind::ReportDuplicate { .. } | Kind::AllocStatus { .. } | Kind::PutHealth { .. } | Kind::Gc(_)
            | Kind::PutSettings(_) | Kind::PauseRescheduling(_) | Kind::RaiseClusterVersion(_)
            | Kind::PutDataKey { .. } | Kind::RestoreChunk { .. } | Kind::Audit(_) => return None,
        })
    }

    /// Names an allocation in an audit entry. The ID alone says nothing after garbage collection.
    #[must_use]
    pub fn audit_name(&self, id: proto::ids::AllocId) -> String {
        let alloc = self.allocs.get(id);
        alloc.map_or_else(|| id.to_string(), |it| format!("{}/{} ({id})", it.job.namespace, it.name()))
    }
}

fn name(key: &JobKey) -> String {
    format!("{}/{}", key.namespace, key.name)
}

fn part(key: &JobKey, group: Option<&String>) -> String {
    let group = group.filter(|group| !group.is_empty());
    group.map_or_else(|| name(key), |group| format!("{}.{group}", name(key)))
}

fn ingress_change(
    change: &IngressChange,
    node: impl Fn(&NodeId) -> String,
) -> Option<(&'static str, String)> {
    match change {
        IngressChange::Configure { after, .. } => {
            let nodes: Vec<String> = after.nodes.iter().map(node).collect();
            let (ca, proxies) = (after.acme.directory(), after.trusted_proxies.len());
            let target = format!("nodes [{}], CA {ca}, {proxies} trusted proxies", nodes.join(", "));
            Some(("ingress configure", target))
        }
        IngressChange::Retry(key) => Some(("ingress retry", name(key))),
        IngressChange::Progress { .. } => None,
    }
}

fn enrollment_change(change: &EnrollmentChange) -> (&'static str, String) {
    match change {
        EnrollmentChange::CreateToken { id, node: Some(node), .. } => {
            ("join-token create", format!("{id} for node {node}"))
        }
        EnrollmentChange::CreateToken { id, .. } => ("join-token create", id.clone()),
        EnrollmentChange::RevokeToken { id } => ("join-token revoke", id.clone()),
        EnrollmentChange::Certify(request) => {
            ("agent enroll", format!("{} ({})", request.name, request.node))
        }
    }
}

const fn deployment_action(action: DeploymentAction) -> &'static str {
    match action {
        DeploymentAction::Promote => "deployment promote",
        DeploymentAction::Pause => "deployment pause",
        DeploymentAction::Resume => "deployment resume",
        DeploymentAction::Fail => "deployment fail",
    }
}

fn alert_change(change: &AlertChange) -> Option<(&'static str, String)> {
    Some(match change {
        AlertChange::Put { channels, secrets, .. } => {
            // The secrets come first, because a long target is truncated.
            let used: BTreeSet<_> = secrets.values().filter_map(|stored| referenced(stored)).collect();
            let used = used.iter().map(|id| format!("secret {}", name(id)));
            ("alert configure", used.chain(channels.iter().cloned()).collect::<Vec<_>>().join(", "))
        }
        AlertChange::Acknowledge { alert, .. } => ("alert ack", format!("alert {alert}")),
        AlertChange::Mute { subject, until: Some(_), .. } => ("alert mute", subject.to_string()),
        AlertChange::Mute { subject, until: None, .. } => ("alert unmute", subject.to_string()),
        AlertChange::Notify { .. }
        | AlertChange::Rejected { .. }
        | AlertChange::Delivered { .. }
        | AlertChange::Failing { .. } => return None,
    })
}
