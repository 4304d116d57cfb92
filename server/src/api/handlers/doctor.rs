//! Collects the alert conditions and node conditions for `minijob doctor`. It works without an alert channel.

use proto::api::cluster::Diagnose;
use proto::error::Error;
use proto::ingress::TrafficByRoute;
use proto::model::{Alert, AlertKind, AlertSubject, Liveness};
use proto::view::{Diagnosis, DiagnosisList, Topic, VolumeState};
use server_core::alerts::conditions::SubjectStatus;
use server_core::state::State;

use super::{Call, Handler};
use crate::alerts::Alerting;
use crate::api::{Context, views};

impl Handler for Diagnose {
    async fn handle(self, Call { context, cluster, caller, .. }: Call<'_>) -> Result<DiagnosisList, Error> {
        if caller.is_scoped() {
            return Err(caller.refusal("`read` for the whole cluster"));
        }
        let Context { secret_store, membership, name, snapshots, .. } = context;
        let alerting = Alerting::new(cluster.clone(), secret_store.clone(), membership.clone(), name);
        let state = cluster.snapshot();
        let mut items = of_state(&state);
        items.extend(of_recovery(&state));
        for (_, status) in alerting.cluster_findings().await {
            if let SubjectStatus::Firing(condition) = status {
                items.extend(of_alert(condition.alert));
            }
        }
        let fix = "run `timedatectl set-ntp true` on that host";
        let skews = cluster.skew().warnings().into_iter();
        items.extend(skews.map(|skew| Diagnosis::failure(Topic::Clocks, skew, fix)));
        if snapshots.is_none() {
            let message = format!("the leader, {name}, takes no snapshots of the cluster state");
            let fix =
                "add `snapshots: {to: /var/backups/minijob}` to server.yml on every server, and restart each";
            items.push(Diagnosis::warning(Topic::Backups, message, fix));
        }
        items.sort();
        items.dedup();
        Ok(DiagnosisList { items, next: None, revision: state.revision, warnings: Vec::new() })
    }
}

fn of_state(state: &State) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    if state.nodes.iter().next().is_none() {
        let fix = "run `systemctl start minijob-agent`, or add a host with `minijob join-token create`";
        found.push(Diagnosis::failure(Topic::Nodes, "no node has joined, so no job can run", fix));
    }
    for (_, node) in state.nodes.iter().filter(|(_, node)| node.liveness == Liveness::Up) {
        let name = &node.identity.name;
        found.extend(Diagnosis::of_attributes(name, &node.identity.attributes));
        for condition in node.monitored.iter() {
            let Some(mut diagnosis) = Diagnosis::of_condition(name, condition) else { continue };
            let jobs = Vec::from_iter(views::jobs_with_condition(state, condition));
            if condition.name == proto::images::LOST_IMAGE_CONDITION && !jobs.is_empty() {
                diagnosis.fix += &format!(": {}", jobs.join(", "));
            }
            found.push(diagnosis);
        }
    }
    let ingress = views::ingress_status(state, &TrafficByRoute::default(), |_| true);
    let (topic, fix) = if ingress.nodes.iter().any(|node| node.problem.is_none()) {
        (Topic::Certificates, "point the name only at ingress nodes, and open their port 80 to the internet")
    } else {
        (Topic::Routes, "enable a working node with `minijob ingress enable NODE`")
    };
    let problems = ingress.routes.into_iter().filter_map(|route| route.problem);
    found.extend(problems.map(|problem| Diagnosis::failure(topic, problem, fix)));
    if state.alerts.channels.is_empty() {
        let message = "no alert channel is configured, so failures are not notified";
        found.push(Diagnosis::warning(Topic::Alerts, message, "run `minijob alert add`"));
    } else if jobspec::alertfile::read_stored(&state.alerts.text).is_ok_and(|file| file.heartbeat.is_none()) {
        let message = "no heartbeat is configured, so nobody is notified if all servers are down";
        found.push(Diagnosis::warning(
            Topic::Alerts,
            message,
            "run `minijob alert heartbeat URL` with the URL of an external monitor",
        ));
    }
    found
}

/// Finds what the replacement of a host has left undone, and what would keep the cluster from being rebuilt.
fn of_recovery(state: &State) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    if let Some(failure) = state.snapshot_bucket().and_then(|(_, login)| login.failure.clone()) {
        let fix =
            "let the servers reach the bucket, or set it again with `minijob operator snapshot bucket URL`";
        found.push(Diagnosis::failure(Topic::Backups, failure, fix));
    }
    if state.ingress.settings.nodes.iter().any(|node| state.nodes.get(node).is_none()) {
        let message = "an ingress node was purged, and no node has taken its place";
        let fix = "run `minijob ingress enable NODE` for its successor, or for a remaining ingress node";
        found.push(Diagnosis::warning(Topic::Routes, message, fix));
    }

    for volume in views::volume_list(state, |_| true).items {
        let slot = proto::ids::JobKey::new(&volume.namespace, &volume.name);
        let is_replaced = state.nodes.get(&volume.node).is_some_and(|node| node.is_replaced());
        if volume.state == VolumeState::Missing || (volume.state == VolumeState::Pending && is_replaced) {
            let message = format!("{slot} cannot start, because its data on {} is missing", volume.node_name);
            let fix = format!("`minijob why {slot}` shows how to restore or replace the data");
            found.push(Diagnosis::failure(Topic::Disks, message, fix));
        }
    }
    found
}

/// Returns `None` for the alerts of jobs, and for those that [`of_state`] covers.
fn of_alert(alert: Alert) -> Option<Diagnosis> {
    let (topic, fix) = match alert.kind {
        AlertKind::NodeLost | AlertKind::MassLoss => (
            Topic::Nodes,
            "start the host and its agent, run `minijob node replace NAME NEW`, or remove it with `minijob node purge NAME`",
        ),
        _ if alert.node.is_some() => return None,
        AlertKind::DiskPressure => (Topic::Disks, "free space on the disk of that server's data directory"),
        AlertKind::CertificateExpiring if matches!(alert.subject, AlertSubject::RouteCertificate(_)) => (
            Topic::Certificates,
            "run `minijob ingress retry JOB`, or set the secrets of your own certificate",
        ),
        AlertKind::CertificateExpiring => {
            (Topic::Certificates, "find the cause with `journalctl -u minijob-server` on that server")
        }
        AlertKind::SnapshotOverdue => {
            (Topic::Backups, "make that directory writable, or free space on its disk")
        }
        AlertKind::StateMismatch => {
            return Some(Diagnosis::failure(Topic::Quorum, alert.summary, alert.details.join(" ")));
        }
        AlertKind::ChannelDown => (
            Topic::Alerts,
            "let the servers reach the receiver, or replace the channel with `minijob alert add`",
        ),
        _ => return None,
    };
    Some(Diagnosis::failure(topic, alert.summary, fix))
}
