//! Replaces a host that is gone with one of another name.

use proto::api::nodes::ReplaceNode;
use proto::error::Error;
use proto::ids::JobKey;
use proto::names::alloc_name;
use proto::view::NodeReplacement;
use server_core::state::Kind;

use super::{Call, Handler, resolve, servers};
use crate::status;

/// Removes the old host's server, and gives the new node its ingress and its pinned jobs. Each step can be repeated.
///
/// # Errors
/// `refused` if the old host responds, if the new one is down, or if the cluster would lose its quorum.
impl Handler for ReplaceNode {
    async fn handle(self, call: Call<'_>) -> Result<NodeReplacement, Error> {
        let state = call.cluster.snapshot();
        let new = &resolve::node(&state, &self.node)?.identity;
        let record = resolve::node(&state, &self.name)?;
        let old = &record.identity;
        state.reject_replacement(old.id, new.id).map_or(Ok(()), Err)?;

        let members = call.cluster.raft().members();
        let server = members.iter().find(|status| status.member.name == old.name);
        let mut steps = Vec::new();
        if let Some(server) = server {
            let own = call.cluster.member().server;
            if server.member.id == own.0
                || status::probe(call.context.membership.as_ref(), own, server).await.is_some()
            {
                let hint = "start its agent, or run `minijob down` on that host";
                return Err(Error::refused(format!("server {} still responds", old.name)).hint(hint));
            }
            steps.push(format!("remove server {}, which leaves {} servers", old.name, members.len() - 1));
        }
        if state.ingress.settings.nodes.contains(&old.id) {
            steps.push(format!(
                "enable the ingress on {}; point the DNS records of {} at it",
                new.name, old.name
            ));
        }
        for job in state.jobs_pinned_to(record) {
            steps.push(format!("pin job `{job}` to {}; update `node` if its file sets it", new.name));
        }
        steps.push(format!("purge node {} as soon as no job depends on it", old.name));

        let slots = state.volumes_on(old.id);
        let mut waiting: Vec<String> = slots
            .map(|(job, bound)| {
                JobKey::new(&job.key.namespace, alloc_name(&job.key.name, &bound.slot.0, bound.slot.1))
                    .to_string()
            })
            .collect();
        waiting.dedup();

        if !self.dry_run {
            if let Some(server) = server {
                servers::remove(call, &members, &server.member).await?;
            }
            call.write(Kind::ReplaceNode { old: old.id, new: new.id }).await?;
        }
        Ok(NodeReplacement { steps, waiting })
    }
}
