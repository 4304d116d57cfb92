//! How files are read: in which format, and what stands for their variables.

use clap::ValueEnum;
use proto::model::Job;

use super::{Compose, Variables};

/// How files are read, as every command takes it that reads job files.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Reading {
    /// Values of variables.
    #[command(flatten)]
    pub variables: Variables,
    /// What the files are [default: what they look like]
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub format: Option<Format>,
    /// The only node that takes it, by its name or id; nothing where there is one machine
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Projects of docker-compose.
    #[command(flatten)]
    pub compose: Compose,
}

impl Reading {
    /// Puts a job onto the node that was named, where it says none itself.
    pub fn pin(&self, job: &mut Job) {
        let Some(node) = &self.node else { return };
        for group in job.groups.values_mut().filter(|group| !group.kind.is_per_node()) {
            group.placement.node.get_or_insert_with(|| node.clone());
        }
    }
}

/// A format that can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Job files.
    Job,
    /// Files of monexec.
    Monexec,
    /// Files of docker-compose.
    Compose,
}

impl From<Format> for import::Format {
    fn from(format: Format) -> Self {
        match format {
            Format::Job => Self::Job,
            Format::Monexec => Self::Monexec,
            Format::Compose => Self::Compose,
        }
    }
}
