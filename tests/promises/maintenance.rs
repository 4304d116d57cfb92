//! Ends a script with two maintenances of a node, and collects the notifications that production alerting sends.

use std::time::Duration;

use jobspec::alertfile::{self, Alerting};
use proto::model::{Action as Notification, Alert};
use server_core::alerts::{Observed, routing};
use server_core::state::{AlertChange, Command, DrainStep, Kind, State};

use crate::agents::node_id;
use crate::injected_bugs::Bug;
use crate::job;
use crate::promises::Event;
use crate::script::Action;
use crate::world::{RECOVERY_TIME, World};

const TIMEOUT: Duration = Duration::from_secs(200);
/// Stops the copies that no other node can take.
const DEADLINE: Duration = Duration::from_secs(60);
const EVALUATION_INTERVAL: Duration = Duration::from_secs(10);

/// The leader's alerting. Its state is separate, so that it does not affect the job.
struct Alerter {
    file: Alerting,
    observed: Observed,
    stored: State,
    /// The alerts that were sent for a new cause.
    sent: Vec<Alert>,
}

impl Alerter {
    fn evaluate(&mut self, world: &World) {
        let (state, now) = (&world.servers.state, world.now());
        self.observed.update_job(state, &job::key(), now);
        self.observed.update_cluster(state, Vec::new(), now);
        let Some(change) = routing::decide(&self.file, &self.stored.alerts, &self.observed, "e", now).change
        else {
            return;
        };
        if let AlertChange::Notify { messages, .. } = &change {
            let is_news = |action| matches!(action, Notification::Firing | Notification::SeverityRaised);
            let news = messages.iter().filter(|(_, message)| is_news(message.action));
            self.sent.extend(news.flat_map(|(_, message)| message.alerts.clone()));
        }
        self.stored.apply(Command::internal(now, Kind::ChangeAlerts(Box::new(change))));
    }

    fn sleep(&mut self, world: &mut World, duration: Duration) {
        let end = world.now().plus(duration);
        self.evaluate(world);
        while world.now() < end {
            world.sleep(EVALUATION_INTERVAL);
            self.evaluate(world);
        }
    }

    /// Drains a node, waits until it is empty, and shuts it down.
    fn shut_down(&mut self, world: &mut World, node: usize) {
        world
            .trace(|_| format!("minijob node drain n{node} --deadline 1m --maintenance-timeout {TIMEOUT:?}"));
        world.nodes[node].is_cordoned = true;
        let (deadline, maintenance_timeout) = (Some(DEADLINE), Some(TIMEOUT));
        let step = DrainStep::Begin { deadline, maintenance_timeout, message: String::new() };
        world.apply(Kind::DrainNode { node: node_id(node), step });

        // The drain waits for the other replicas, which an injected bug can keep from starting.
        let give_up_at = world.now().plus(RECOVERY_TIME);
        let is_empty = |world: &World| world.copies.iter().all(|copy| copy.node != node);
        while !is_empty(world) && world.now() < give_up_at {
            self.sleep(world, EVALUATION_INTERVAL);
        }
        assert!(is_empty(world) || world.bug != Bug::None, "the drain of n{node} does not end");

        world.act(&Action::Disconnect(node));
    }
}

/// Reboots the node of the first copy in time, and then lets it stay away. Does nothing unless the job works.
pub fn run(world: &mut World) {
    let works = world.history.current().is_stable && world.copies.iter().all(|copy| copy.program.works());
    let Some(node) = world.copies.first().map(|copy| copy.node).filter(|_| works) else { return };
    let file = alertfile::read("alerts.yml", "channels: {ops: {command: [/bin/true]}}").unwrap();
    let mut alerter =
        Alerter { file, observed: Observed::default(), stored: State::default(), sent: Vec::new() };
    // The script may have left an alert, for example about a rollback.
    alerter.sleep(world, EVALUATION_INTERVAL);
    alerter.sent.clear();

    alerter.shut_down(world, node);
    alerter.sleep(world, TIMEOUT / 2);
    world.act(&Action::ElectLeader);
    alerter.observed = Observed::default();
    alerter.sleep(world, TIMEOUT / 4);
    world.act(&Action::Reconnect(node));
    world.act(&Action::Uncordon(node));
    alerter.sleep(world, TIMEOUT / 2);
    world.check(&Event::MaintenanceEnded(&std::mem::take(&mut alerter.sent)));

    alerter.shut_down(world, node);
    alerter.sleep(world, TIMEOUT + EVALUATION_INTERVAL);
    world.check(&Event::MaintenanceTimedOut { node, sent: &alerter.sent });
    world.act(&Action::Reconnect(node));
    world.act(&Action::Uncordon(node));
    world.sleep(TIMEOUT);
}
