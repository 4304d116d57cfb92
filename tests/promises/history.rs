//! What a user knows about the job's versions: what each one contains, and what has happened to it.

use proto::ids::JobVersion;
use proto::model::DeploymentStatus;
use proto::view::DeploymentView;

use crate::agents::Copy;
use crate::job::{Program, Secrets, WEB};
use crate::promises::Event;
use crate::script::Command;
use crate::world::World;

#[derive(Clone, Debug)]
pub struct Group {
    pub program: Program,
    pub count: u32,
    /// The count before the deployment, or that of a `scale` during it. It has several values if the guides leave
    /// the choice open, such as after a deployment that halted.
    pub earlier_counts: Vec<u32>,
}

#[derive(Clone, Debug)]
pub struct Version {
    pub number: JobVersion,
    pub groups: Vec<Group>,
    /// The last document of `minijob deployment status` that was read.
    pub deployment: DeploymentView,
    pub is_stable: bool,
    pub is_paused_by_user: bool,
    pub is_resumed_by_user: bool,
    pub is_failed_by_user: bool,
    pub is_promoted_by_user: bool,
    /// Whether an agent has received a canary of this version.
    pub has_canary: bool,
    /// Whether a copy of `web` of this version has started with another release than the last stable one.
    pub has_run_new_release: bool,
}

impl Version {
    /// Returns whether the programs of all groups work.
    pub fn works(&self) -> bool {
        self.groups.iter().all(|group| group.program.works())
    }

    pub fn has_programs_of(&self, other: &Self) -> bool {
        self.groups.iter().zip(&other.groups).all(|(own, other)| own.program == other.program)
    }

    pub fn has_releases_of(&self, other: &Self) -> bool {
        self.groups.iter().zip(&other.groups).all(|(own, other)| own.program.release == other.program.release)
    }

    /// Returns whether the deployment is unfinished and has a version to roll back to.
    pub fn can_be_rolled_back(&self) -> bool {
        let deployment = &self.deployment;
        let is_unfinished = deployment.status.is_active() && deployment.health_gated;
        is_unfinished && deployment.fallback.is_some() && deployment.rollback_of.is_none()
    }

    /// Returns the counts of a group that a rollback of the next version may restore.
    pub fn counts_to_restore(&self, group: usize) -> Vec<u32> {
        let Group { count, earlier_counts, .. } = &self.groups[group];
        if self.deployment.status == DeploymentStatus::Successful {
            vec![*count]
        } else if self.can_be_rolled_back() {
            earlier_counts.clone()
        } else {
            earlier_counts.iter().chain([count]).copied().collect()
        }
    }
}

#[derive(Default)]
pub struct History {
    /// Oldest first, including the versions that the servers no longer keep.
    pub versions: Vec<Version>,
    /// The values that the user set last.
    pub secrets: Secrets,
    pub is_stopped: bool,
    /// Whether the job was stopped, and no version has become stable since.
    pub starts_from_nothing: bool,
    /// Whether a copy of `web` has started with another program than the last stable one since that became stable.
    pub may_have_changed_data: bool,
}

impl History {
    pub fn current(&self) -> &Version {
        self.versions.last().unwrap()
    }

    pub fn get(&self, number: JobVersion) -> Option<&Version> {
        self.versions.iter().find(|version| version.number == number)
    }

    pub fn last_stable(&self) -> Option<&Version> {
        self.versions.iter().rfind(|version| version.is_stable)
    }

    pub fn record_assignment(&mut self, copy: &Copy) {
        let Some(stable) = self.last_stable().map(|version| version.groups[WEB].program) else { return };
        let has_started_web = copy.group == WEB && copy.started_at.is_some();
        self.may_have_changed_data |= has_started_web && copy.program != stable;
        if let Some(version) = self.versions.iter_mut().find(|version| version.number == copy.version) {
            version.has_canary |= copy.is_canary;
            version.has_run_new_release |= has_started_web && copy.program.release != stable.release;
        }
    }

    /// Records a command that the servers have accepted, before any version that it creates.
    pub fn record_command(&mut self, command: &Command) {
        if let Command::SetSecrets(values) = command {
            for (secret, value) in self.secrets.iter_mut().zip(values) {
                *secret = value.unwrap_or(*secret);
            }
        }
        let Some(current) = self.versions.last_mut() else { return };
        match command {
            Command::Pause => current.is_paused_by_user = true,
            Command::Resume => {
                current.is_paused_by_user = false;
                current.is_resumed_by_user = true;
            }
            Command::Fail => {
                current.is_paused_by_user = false;
                current.is_failed_by_user = true;
            }
            Command::Promote => current.is_promoted_by_user = true,
            Command::Stop => {
                current.is_paused_by_user = false;
                self.is_stopped = true;
                self.starts_from_nothing = true;
            }
            Command::Run(_) | Command::Revert(_) | Command::Start => self.is_stopped = false,
            Command::Scale { group, count } => current.groups[*group].earlier_counts = vec![*count],
            Command::Restart | Command::SetSecrets(_) => {}
        }
    }
}

impl World {
    /// Adds a version of the servers to the history. `command` is `None` for an automatic rollback.
    pub fn add_version(&mut self, number: JobVersion, command: Option<&Command>) {
        let previous = self.history.versions.last();
        let group = |group: usize| {
            let count = self.servers.count(number, group);
            let earlier_counts = match (previous, command) {
                (_, Some(Command::Scale { group: scaled, .. })) if *scaled == group => vec![count],
                (Some(previous), Some(_)) => previous.counts_to_restore(group),
                _ => vec![count],
            };
            Group { program: self.servers.program(number, group), count, earlier_counts }
        };
        // A deployment continues in the version that `scale` creates.
        let continued = previous.filter(|previous| {
            matches!(command, Some(Command::Scale { .. }))
                && previous.deployment.status != DeploymentStatus::Successful
        });
        let version = Version {
            number,
            groups: self.shape.groups().map(group).collect(),
            deployment: self.servers.deployment(number).unwrap(),
            is_stable: false,
            is_paused_by_user: continued.is_some_and(|it| it.is_paused_by_user),
            is_resumed_by_user: continued.is_some_and(|it| it.is_resumed_by_user),
            is_failed_by_user: continued.is_some_and(|it| it.is_failed_by_user),
            is_promoted_by_user: continued.is_some_and(|it| it.is_promoted_by_user),
            has_canary: false,
            has_run_new_release: continued.is_some_and(|it| it.has_run_new_release),
        };
        self.trace(|_| format!("  v{number}: {}", version.deployment.message));
        self.history.versions.push(version);
    }

    /// Reads the deployment of the current version, and of each rollback that follows it.
    pub fn update_history(&mut self) {
        loop {
            self.update_current_version();
            let failed = self.history.current().number;
            let next = JobVersion(failed.0 + 1);
            if self.servers.deployment(next).is_none() {
                return;
            }
            self.add_version(next, None);
            self.check(&Event::RolledBack { failed: &self.history.get(failed).unwrap().clone() });
        }
    }

    fn update_current_version(&mut self) {
        let number = self.history.current().number;
        let Some(deployment) = self.servers.deployment(number) else { return };
        if deployment.message != self.history.current().deployment.message {
            self.trace(|_| format!("  v{number} {:?}: {}", deployment.status, deployment.message));
        }
        let current = self.history.versions.last_mut().unwrap();
        let has_failed = deployment.failure.is_some() && current.deployment.failure.is_none();
        let has_become_stable = self.servers.is_stable(number) && !current.is_stable;
        current.is_paused_by_user &= deployment.failure.is_none();
        current.is_stable |= has_become_stable;
        current.deployment = deployment;
        if has_failed {
            self.check(&Event::Failed);
        }
        if has_become_stable {
            self.history.may_have_changed_data = false;
            self.history.starts_from_nothing = false;
            self.check(&Event::BecameStable);
        }
    }
}
