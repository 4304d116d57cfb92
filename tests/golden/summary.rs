//! The text form of a state.

use std::fmt::Write as _;

use server_core::state::State;

/// Formats the state as text, so that a change of meaning is detected even if the bytes still decode.
pub fn summary(state: &State) -> String {
    let mut text = format!(
        "revision {} next_id {} now {} cluster_version {} leader_epoch {:?} settings {:?}\n",
        state.revision, state.next_id, state.now, state.cluster_version, state.leader_epoch, state.settings
    );
    writeln!(text, "authority {:?} revoked {:?}", state.credentials.authority, state.credentials.revoked)
        .expect("text");
    writeln!(text, "token {:?}", state.credentials.operator_token).expect("text");
    let staged = state.staging.as_ref().map(|staging| staging.bytes());
    writeln!(
        text,
        "cluster_epoch {:?} previous {:?} {:?} {:?} staged {staged:?}",
        state.epochs.current, state.epochs.previous, state.epochs.ancestors, state.epochs.restored
    )
    .expect("text");
    for (key, job) in state.jobs.iter() {
        let versions: Vec<u64> = job.versions.iter().map(|version| version.version.0).collect();
        let (stopped, purge) = (job.stopped, job.purge);
        writeln!(text, "job {key} stopped {stopped} purge {purge} versions {versions:?}").expect("text");
        for version in &job.versions {
            writeln!(text, "  version {} {:?}", version.version, version.deployment).expect("text");
        }
        for (name, group) in &job.groups {
            writeln!(text, "  group {name} {group:?}").expect("text");
        }
    }
    for (id, node) in state.nodes.iter() {
        let (liveness, eligibility, used) = (node.liveness, node.eligibility, node.used);
        writeln!(
            text,
            "node {} {liveness:?} {eligibility:?} {used:?} {:?} {:?}",
            id.0, node.ports, node.orphans
        )
        .expect("text");
        if let Some(drain) = &node.drain {
            writeln!(text, "  {drain:?}").expect("text");
        }
    }
    for (id, alloc) in state.allocs.iter() {
        writeln!(
            text,
            "alloc {} {} v{} on {} {:?} {:?} {:?} lost {} healthy {} {:?}",
            id.0,
            alloc.name(),
            alloc.version,
            alloc.node.0,
            alloc.role,
            alloc.desired,
            alloc.state,
            alloc.lost,
            alloc.healthy,
            alloc.ports
        )
        .expect("text");
    }
    for event in state.events_after(proto::ids::Revision(0)) {
        writeln!(text, "event {}.{} {:?} {}", event.revision, event.ordinal, event.kind, event.message)
            .expect("text");
    }
    text
}
