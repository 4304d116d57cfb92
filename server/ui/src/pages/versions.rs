//! The tabs of a job that show its versions and their definitions.

use askama::Template;
use proto::ids::JobVersion;
use proto::model::{DeploymentStatus, Health};
use proto::view::{History, VersionView};

use super::job_header::JobHeader;
use crate::components::{Action, Badge, Diff, Empty, Prose, Time, Tone};
use crate::layout::{Page, Section};

#[derive(Debug, Template)]
#[template(path = "pages/versions.html")]
pub struct Versions {
    pub header: JobHeader,
    pub history: History,
}

impl Versions {
    #[must_use]
    pub fn page(&self) -> Page {
        Page::new(Section::Jobs, &format!("Versions of {}", self.header.name()), self)
    }

    fn diff(version: &VersionView) -> Diff<'_> {
        Diff { changes: &version.diff, omitted: version.changes_omitted }
    }

    fn rollback(&self, version: &VersionView) -> Action {
        let (job, number) = (&self.header.job.summary, version.version);
        let mut consequence = format!(
            "The definition of version {number}, including its counts, is deployed as a new version. Allocations that \
             differ from it are replaced."
        );
        if !version.stable {
            consequence += &format!(" Version {number} has never been deployed successfully.");
        }
        if job.health == Health::Stopped {
            consequence += " This starts the stopped job.";
        }
        Action::post(&format!("Roll back to v{number}"), self.header.endpoint("/revert"))
            .confirm(format!("Roll {} back to version {number}?", self.header.name()), consequence)
            .number("version", "", number.0)
    }
}

/// Uses the words of `minijob history`.
fn outcome(version: &VersionView) -> Badge {
    match version.deployment {
        DeploymentStatus::Successful => Badge::new(Tone::Good, "stable"),
        DeploymentStatus::Running => Badge::new(Tone::Busy, "deploying"),
        DeploymentStatus::RolledBack => Badge::new(Tone::Bad, "failed, rolled back"),
        status => Badge::deployment(&status),
    }
}

#[derive(Debug, Template)]
#[template(path = "pages/definition.html")]
pub struct Definition<'a> {
    pub header: JobHeader,
    pub history: History,
    pub version: JobVersion,
    /// Absent if the viewer may not read it.
    pub job_file: Option<&'a str>,
}

impl Definition<'_> {
    #[must_use]
    pub fn page(&self) -> Page {
        Page::new(Section::Jobs, &format!("Definition of {}", self.header.name()), self)
    }
}
