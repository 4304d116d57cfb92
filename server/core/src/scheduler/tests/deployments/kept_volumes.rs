//! Anonymous volumes that only the agent knows of count as local, writable volumes.

use proto::model::{Container, Order};

use super::*;

pub(super) fn image(name: &str, ephemeral: bool) -> Job {
    with(web(name, 1), |group| {
        let program = Program::Container(Box::new(Container { ephemeral, ..Container::new(name) }));
        group.tasks.values_mut().for_each(|task| task.program = program.clone());
        group.update.order = Some(Order::StartFirst);
    })
}

/// Returns a cluster with Docker in which version 2 runs the image `old`.
pub(super) fn running(nodes: u64) -> Cluster {
    let mut cluster = Cluster::new(nodes, web("none", 0));
    for number in 0..nodes {
        let mut identity = crate::testing::node_identity(number);
        identity.attributes.insert(Group::DOCKER_CONSTRAINT.into(), "20.10".into());
        cluster.world.apply(Kind::RegisterNode { identity, reported: vec![], seen: None });
    }
    cluster.put(image("old", false));
    cluster.run(20);
    cluster
}

#[test]
fn slot_stops_first_and_stays_on_its_node_until_the_data_is_ephemeral() {
    let mut cluster = running(3);
    let node = cluster.occupants()[0].node;
    cluster.put(image("new", false));
    cluster.run(20);
    assert_eq!((cluster.programs().as_str(), cluster.most, cluster.occupants()[0].node), ("new", 1, node));
    assert!(cluster.record().is_tied_to_data(cluster.occupants()[0]));
    cluster.world.lose(node);
    cluster.run(60);
    assert_eq!(cluster.programs(), "");
    cluster.put(image("new", true));
    cluster.run(20);
    assert_eq!(cluster.programs(), "new");
}

#[test]
fn crash_pauses_the_deployment_and_canaries_are_refused() {
    let mut cluster = running(1);
    let canary = with(image("new", false), |group| group.update.canary = 1);
    assert!(matches!(cluster.world.put(canary), Outcome::Rejected(_)));
    cluster.put(image("late", false));
    cluster.run(20);
    assert_eq!(cluster.status(3), DeploymentStatus::Paused);
}

#[test]
fn volume_is_needed_until_a_stable_version_runs_without_it() {
    let mut cluster = running(1);
    let needed =
        |cluster: &Cluster| cluster.world.state.needed_kept_volumes(cluster.record(), "web", 0).len();
    cluster.put(image("new", true));
    for _ in 0..30 {
        assert_eq!(needed(&cluster), usize::from(cluster.status(3) != DeploymentStatus::Successful));
        cluster.run(1);
    }
    assert_eq!(needed(&cluster), 0);
}
