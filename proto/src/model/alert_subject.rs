//! The objects that alerts and mutes refer to.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::MonitoredKind;
use crate::ids::{JobKey, JobVersion};

/// The object of an alert or a mute. A subject has at most one active alert.
///
/// The binary encoding stores the variant and its fields. JSON and messages have the text of `Display`, such as
/// `job default/web` or `node n2`.
// The alerts of one evaluation get their IDs in the order of the variants, which follows the alphabet of the texts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
// Derives inherent functions, which the trait implementations below call for the binary encoding.
#[serde(remote = "Self")]
pub enum AlertSubject {
    /// Every subject. Only a mute has this value.
    All,
    /// An external service or a condition of a node.
    Monitored {
        kind: MonitoredKind,
        name: String,
        node: String,
    },
    BlockedDeployment(JobKey),
    /// The bucket that receives the snapshots.
    Bucket,
    /// The certificates of the named server.
    ServerCertificate(String),
    Channel(String),
    Clock(MemberName),
    Leader,
    /// Many nodes that were lost at once.
    MassLoss,
    Quorum,
    /// A failed deployment.
    Deployment {
        job: JobKey,
        version: JobVersion,
    },
    /// The data directory of the named server.
    ServerDisk(String),
    /// The recent changes of a job's primaries.
    Failover(JobKey),
    Job(JobKey),
    /// The maintenance of the named node.
    Maintenance(String),
    OomKills(JobKey),
    /// The tasks of a job that are near their memory limit.
    MemoryLimit(JobKey),
    Node(String),
    /// A reboot of the named node, or a restart of its Docker daemon.
    Restart(String),
    /// A halted rollout.
    Rollout {
        job: JobKey,
        group: String,
    },
    /// The outdated secrets of a job.
    Secrets(JobKey),
    /// The scheduled snapshots of the named server.
    ServerSnapshots(String),
    /// The replicated state of the named server.
    ServerState(String),
    /// The certificate of the routes with this host name.
    RouteCertificate(String),
    Token(String),
    /// The text of a subject that a newer server has sent. Servers never store this variant.
    Unknown(String),
}

/// The role and the name of a cluster member, shown as `node n2` or `server s1`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberName {
    Node(String),
    Server(String),
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => write!(f, "node {name}"),
            Self::Server(name) => write!(f, "server {name}"),
        }
    }
}

impl AlertSubject {
    /// Returns the subject of a condition that the agent of a node reports.
    #[must_use]
    pub fn agent_condition(name: &str, node: &str) -> Self {
        Self::Monitored { kind: MonitoredKind::Agent, name: name.to_owned(), node: node.to_owned() }
    }

    /// Returns the subject to mute for an alert. The mute of a job also covers its memory, secrets, deployments
    /// and rollouts. The mute of a node also covers its maintenance and its restarts.
    #[must_use]
    pub fn mute_target(&self) -> Self {
        match self {
            Self::Deployment { job, .. }
            | Self::Rollout { job, .. }
            | Self::BlockedDeployment(job)
            | Self::Secrets(job)
            | Self::OomKills(job)
            | Self::Failover(job)
            | Self::MemoryLimit(job) => Self::Job(job.clone()),
            Self::Maintenance(node) | Self::Restart(node) => Self::Node(node.clone()),
            _ => self.clone(),
        }
    }

    /// Returns the text without its first word, such as `n2` for `node n2`, or `None` if the text is one word.
    #[must_use]
    pub fn label(&self) -> Option<String> {
        self.word_and_label().1
    }

    fn word_and_label(&self) -> (&str, Option<String>) {
        // `Display` of a job key omits the default namespace.
        let path = |job: &JobKey| format!("{}/{}", job.namespace, job.name);

        let (word, label) = match self {
            Self::All => return ("*", None),
            Self::Bucket => return ("bucket", None),
            Self::Unknown(text) => return (text.as_str(), None),
            Self::Monitored { kind, name, node } => (kind.as_str(), format!("{name}@{node}")),
            Self::BlockedDeployment(job) => ("blocked", format!("deployment {}", path(job))),
            Self::ServerCertificate(server) => ("certificate", server.clone()),
            Self::Channel(name) => ("channel", name.clone()),
            Self::Clock(member) => ("clock", format!("of {member}")),
            Self::Leader => ("cluster", "leader".to_owned()),
            Self::MassLoss => ("cluster", "nodes".to_owned()),
            Self::Quorum => ("cluster", "quorum".to_owned()),
            Self::Deployment { job, version } => ("deployment", format!("{} v{version}", path(job))),
            Self::ServerDisk(server) => ("disk", server.clone()),
            Self::Job(job) => ("job", path(job)),
            Self::Maintenance(node) => ("maintenance", node.clone()),
            Self::OomKills(job) => ("memory", path(job)),
            Self::Failover(job) => ("failover", path(job)),
            Self::MemoryLimit(job) => ("memory", format!("{} limit", path(job))),
            Self::Node(name) => ("node", name.clone()),
            Self::Restart(node) => ("restart", node.clone()),
            Self::Rollout { job, group } => ("rollout", format!("{} {group}", path(job))),
            Self::Secrets(job) => ("secrets", path(job)),
            Self::ServerSnapshots(server) => ("snapshots", server.clone()),
            Self::ServerState(server) => ("state", server.clone()),
            Self::RouteCertificate(host) => ("tls", host.clone()),
            Self::Token(name) => ("token", name.clone()),
        };
        (word, Some(label))
    }

    /// Reverses `Display`, for the readers of JSON documents.
    fn from_text(text: &str) -> Option<Self> {
        if let Some((word, label)) = text.split_once(' ')
            && let Some(kind) = MonitoredKind::from_name(word)
            && let Some((name, node)) = label.rsplit_once('@')
        {
            return Some(Self::Monitored { kind, name: name.to_owned(), node: node.to_owned() });
        }

        let key = |path: &str| path.split_once('/').map(|(namespace, name)| JobKey::new(namespace, name));
        let words: Vec<&str> = text.split(' ').collect();
        let subject = match words[..] {
            ["*"] => Self::All,
            ["blocked", "deployment", job] => Self::BlockedDeployment(key(job)?),
            ["bucket"] => Self::Bucket,
            ["certificate", server] => Self::ServerCertificate(server.to_owned()),
            ["channel", name] => Self::Channel(name.to_owned()),
            ["clock", "of", "node", name] => Self::Clock(MemberName::Node(name.to_owned())),
            ["clock", "of", "server", name] => Self::Clock(MemberName::Server(name.to_owned())),
            ["cluster", "leader"] => Self::Leader,
            ["cluster", "nodes"] => Self::MassLoss,
            ["cluster", "quorum"] => Self::Quorum,
            ["deployment", job, version] => {
                let version = JobVersion(version.strip_prefix('v')?.parse().ok()?);
                Self::Deployment { job: key(job)?, version }
            }
            ["disk", server] => Self::ServerDisk(server.to_owned()),
            ["job", job] => Self::Job(key(job)?),
            ["maintenance", node] => Self::Maintenance(node.to_owned()),
            ["memory", job] => Self::OomKills(key(job)?),
            ["failover", job] => Self::Failover(key(job)?),
            ["memory", job, "limit"] => Self::MemoryLimit(key(job)?),
            ["node", name] => Self::Node(name.to_owned()),
            ["restart", node] => Self::Restart(node.to_owned()),
            ["rollout", job, group] => Self::Rollout { job: key(job)?, group: group.to_owned() },
            ["secrets", job] => Self::Secrets(key(job)?),
            ["snapshots", server] => Self::ServerSnapshots(server.to_owned()),
            ["state", server] => Self::ServerState(server.to_owned()),
            ["tls", host] => Self::RouteCertificate(host.to_owned()),
            ["token", name] => Self::Token(name.to_owned()),
            _ => return None,
        };
        Some(subject)
    }
}

impl fmt::Display for AlertSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.word_and_label() {
            (word, Some(label)) => write!(f, "{word} {label}"),
            (word, None) => f.write_str(word),
        }
    }
}

impl Serialize for AlertSubject {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { Self::serialize(self, to) }
    }
}

impl<'de> Deserialize<'de> for AlertSubject {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if !from.is_human_readable() {
            return Self::deserialize(from);
        }
        let text = String::deserialize(from)?;
        Ok(Self::from_text(&text).unwrap_or(Self::Unknown(text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::{decode, encode};

    #[test]
    fn every_subject_keeps_its_text_and_survives_both_encodings() {
        let job = || JobKey::new("default", "web");
        let disk =
            AlertSubject::Monitored { kind: MonitoredKind::Disk, name: "/a b@c".into(), node: "n1".into() };
        let cases = [
            (AlertSubject::All, "*"),
            (disk, "disk /a b@c@n1"),
            (AlertSubject::agent_condition("docker", "n1"), "agent docker@n1"),
            (AlertSubject::BlockedDeployment(job()), "blocked deployment default/web"),
            (AlertSubject::Bucket, "bucket"),
            (AlertSubject::ServerCertificate("s1".into()), "certificate s1"),
            (AlertSubject::Channel("ops".into()), "channel ops"),
            (AlertSubject::Clock(MemberName::Node("n1".into())), "clock of node n1"),
            (AlertSubject::Clock(MemberName::Server("s1".into())), "clock of server s1"),
            (AlertSubject::Leader, "cluster leader"),
            (AlertSubject::MassLoss, "cluster nodes"),
            (AlertSubject::Quorum, "cluster quorum"),
            (AlertSubject::Deployment { job: job(), version: JobVersion(3) }, "deployment default/web v3"),
            (AlertSubject::ServerDisk("s1".into()), "disk s1"),
            (AlertSubject::Failover(job()), "failover default/web"),
            (AlertSubject::Job(job()), "job default/web"),
            (AlertSubject::Maintenance("n1".into()), "maintenance n1"),
            (AlertSubject::OomKills(job()), "memory default/web"),
            (AlertSubject::MemoryLimit(job()), "memory default/web limit"),
            (AlertSubject::Node("n1".into()), "node n1"),
            (AlertSubject::Restart("n1".into()), "restart n1"),
            (AlertSubject::Rollout { job: job(), group: "api".into() }, "rollout default/web api"),
            (AlertSubject::Secrets(job()), "secrets default/web"),
            (AlertSubject::ServerSnapshots("s1".into()), "snapshots s1"),
            (AlertSubject::ServerState("s1".into()), "state s1"),
            (AlertSubject::RouteCertificate("a.example".into()), "tls a.example"),
            (AlertSubject::Token("ci".into()), "token ci"),
            (AlertSubject::Unknown("rack r1".into()), "rack r1"),
        ];

        for (subject, text) in cases {
            let json = serde_json::to_value(&subject).expect("encodes");
            assert_eq!(json, text);
            assert_eq!(serde_json::from_value::<AlertSubject>(json).expect(text), subject);
            assert_eq!(decode::<AlertSubject>(&encode(&subject)).expect(text), subject);
        }
    }

    #[test]
    fn mute_of_a_job_covers_its_blocked_deployment_and_its_secrets() {
        let job = JobKey::new("default", "web");
        for subject in [AlertSubject::BlockedDeployment, AlertSubject::Secrets] {
            assert_eq!(subject(job.clone()).mute_target(), AlertSubject::Job(job.clone()));
        }
    }
}
