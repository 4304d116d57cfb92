//! Removes a namespace. It has no record, so its removal is that of its objects, and can continue after any interruption.

use futures::future::join_all;
use proto::api::Capability;
use proto::api::jobs::{RemoveNamespace, RemoveVolume, StopJob};
use proto::api::secrets::{LogoutRegistry, RemoveSecret};
use proto::error::Error;
use proto::ids::{NodeId, random_request_id};
use proto::model::{DEFAULT_NAMESPACE, Volume};
use proto::names::is_name;
use proto::view::NamespaceContent;
use server_core::state::State;
use server_core::state::logins::LoginId;

use super::{Call, Handler};

const VOLUMES_PER_STEP: usize = 16;

/// Purges the jobs. Once they are gone, a further call deletes the other objects.
///
/// # Errors
/// `invalid` for the default namespace, or `forbidden` unless the caller's scope has the whole namespace.
impl Handler for RemoveNamespace {
    async fn handle(self, call: Call<'_>) -> Result<NamespaceContent, Error> {
        let Self { namespace, dry_run } = self;
        call.caller.namespace(&namespace)?;
        call.caller.require_namespace(Capability::Exec, &namespace)?;
        if namespace == DEFAULT_NAMESPACE || !is_name(&namespace) {
            let error = Error::invalid(format!("`{namespace:.100}` cannot be removed"));
            return Err(error.hint("name exactly one namespace other than `default`"));
        }

        let state = call.cluster.snapshot();
        let found = content(&state, &namespace);
        if dry_run {
            return Ok(found);
        }

        let mut problems = Vec::new();
        if found.jobs.is_empty() {
            for name in found.secrets {
                step(call).run(RemoveSecret { name, namespace: namespace.clone() }).await?;
            }
            for name in found.registries {
                step(call).run(LogoutRegistry { name, namespace: namespace.clone() }).await?;
            }
            problems = remove_volumes(call, &state, &namespace).await;
        }
        for (job, _) in state.jobs.iter().filter(|(job, record)| job.namespace == namespace && !record.purge)
        {
            step(call)
                .run(StopJob { name: job.name.clone(), namespace: namespace.clone(), purge: true })
                .await?;
        }

        Ok(NamespaceContent { problems, ..content(&call.cluster.snapshot(), &namespace) })
    }
}

/// Each write needs a request ID of its own.
fn step(call: Call<'_>) -> Call<'_> {
    Call { request: random_request_id(), ..call }
}

/// Returns the reasons for the failures.
async fn remove_volumes(call: Call<'_>, state: &State, namespace: &str) -> Vec<String> {
    let (mut removals, mut problems) = (Vec::new(), Vec::new());
    for Data { name, node, .. } in data(state, namespace).into_iter().filter(|data| data.is_own) {
        if !state.nodes.is_up(node) {
            problems.push(format!("cannot delete volume {name}: node {} is down", state.node_name(node)));
        } else if removals.len() < VOLUMES_PER_STEP {
            // `Call::run` would require the right to delete the volumes of all namespaces.
            removals.push(RemoveVolume { name, node: node.to_string(), last_copy: true }.handle(step(call)));
        }
    }

    problems.extend(join_all(removals).await.into_iter().filter_map(Result::err).map(|error| error.message));
    problems
}

fn content(state: &State, namespace: &str) -> NamespaceContent {
    let mut content = NamespaceContent::default();
    for (job, record) in state.jobs.iter().filter(|(job, _)| job.namespace == namespace) {
        content.jobs.insert(job.name.clone());
        let routes = record.current().job.groups.values().flat_map(|group| &group.routes);
        content.routes.extend(routes.map(|route| route.name()));
    }

    for secret in state.secrets.all.keys().filter(|secret| secret.namespace == namespace) {
        if state.alerts_use_secret(secret) {
            content.kept.insert(format!("secret {}, which an alert channel uses", secret.name));
        } else {
            content.secrets.insert(secret.name.clone());
        }
    }
    for login in state.secrets.logins.keys() {
        if let LoginId::Registry { namespace: Some(owner), host } = login
            && owner == namespace
        {
            content.registries.insert(host.clone());
        }
    }

    for Data { name, node, is_own } in data(state, namespace) {
        let place = format!("{name} on {}", state.node_name(node));
        if is_own {
            content.volumes.insert(place);
        } else {
            content.kept.insert(format!("volume {place}, which may hold other data"));
        }
    }
    content
}

/// A volume or an old copy that the namespace has used.
struct Data {
    name: String,
    node: NodeId,
    /// False for a host directory and for an external volume, which minijob has not created.
    is_own: bool,
}

fn data(state: &State, namespace: &str) -> Vec<Data> {
    let describe = |name: &str, node, volume: &Volume| {
        let is_plain = volume.is_docker() && !volume.docker.external && volume.docker.options.is_empty();
        let has_other_users =
            state.users_of(node, &volume.source).iter().any(|(job, _)| job.namespace != namespace);
        Data { name: name.to_owned(), node, is_own: is_plain && !has_other_users }
    };

    let mut all = Vec::new();
    for (_, record) in state.jobs.iter().filter(|(job, _)| job.namespace == namespace) {
        let bound =
            state.bound_volumes(record).into_iter().chain(record.dropped_volumes(&record.current().job));
        all.extend(bound.map(|it| describe(it.volume.source.name(), it.node, &it.volume)));
    }

    let unbound = state.volumes.all_unbound().filter(|(.., copy)| copy.job.namespace == namespace);
    all.extend(unbound.map(|(name, node, copy)| describe(name, node, &copy.volume)));
    all
}
