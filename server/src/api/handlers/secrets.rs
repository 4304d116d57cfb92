//! Sets, lists, reads and removes secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::api::Capability;
use proto::api::secrets::{GetSecret, ListSecrets, RemoveSecret, SecretHistory, SetSecret, SetSecrets};
use proto::error::Error;
use proto::ids::{JobKey, JobVersion};
use proto::model::Condition;
use proto::model::Job;
use proto::names;
use proto::view::{SECRET_BYTES, SecretList, SecretValueView, SecretView, SecretWrite, WriteResult};
use server_core::state::secrets::reruns_for;
use server_core::state::secrets::{SealedValue, SecretId, SecretRecord, SecretVersion, service_pins};
use server_core::state::{JobRecord, Kind, State};

use super::ingress::check_new_values;
use super::{Call, Caller, Handler};
use crate::cluster::Cluster;
use crate::secrets::label;

const SECRETS_PER_REQUEST: usize = 100;

/// Sets a secret and deploys the jobs that use it. Setting the current value only retries the jobs that are
/// behind.
///
/// # Errors
/// `invalid` for a bad name, an empty value or one that an alert channel or a route cannot use, `too_large`, or
/// `refused` if the namespace is full.
impl Handler for SetSecret {
    async fn handle(self, call: Call<'_>) -> Result<SecretWrite, Error> {
        let value = decode_value(self.value, self.value_base64)?;
        let id = writable(call.caller, SecretId::new(self.namespace, self.name))?;
        let values = vec![(id.clone(), seal(&call, &id, &value).await?)];
        check_new_values(call, &[(id.clone(), value.into())])?;
        let written = call.write(Kind::PutSecrets { values, no_rollback: self.no_rollback }).await?;
        Ok(describe_write(&call.cluster.snapshot(), id, written.version.0, &written))
    }
}

/// Sets all of the secrets or none. The results are in the order of the names.
///
/// # Errors
/// Those of [`SetSecret`], `invalid` without a secret, or `too_large` if the values exceed the size of a command.
impl Handler for SetSecrets {
    async fn handle(self, call: Call<'_>) -> Result<Vec<SecretWrite>, Error> {
        let namespace = writable(call.caller, SecretId::new(self.namespace, ""))?.namespace;
        if !(1..=SECRETS_PER_REQUEST).contains(&self.values_base64.len()) {
            return Err(Error::invalid(format!("a request must set 1 to {SECRETS_PER_REQUEST} secrets")));
        }
        let (mut plain, mut values) = (Vec::new(), Vec::new());
        for (name, encoded) in self.values_base64 {
            let id = SecretId::new(&namespace, name);
            let value = decode_value(None, Some(encoded))?;
            values.push((id.clone(), seal(&call, &id, &value).await?));
            plain.push((id, value.into()));
        }
        check_new_values(call, &plain)?;
        let written = call.write(Kind::PutSecrets { values, no_rollback: self.no_rollback }).await?;
        let state = call.cluster.snapshot();
        let describe = |id: SecretId| {
            let version = state.secrets.all.get(&id).map_or(0, |secret| secret.latest());
            describe_write(&state, id, version, &written)
        };
        Ok(plain.into_iter().map(|(id, _)| describe(id)).collect())
    }
}

/// Checks the name and the value of a secret, and encrypts the value.
async fn seal(call: &Call<'_>, id: &SecretId, value: &[u8]) -> Result<SealedValue, Error> {
    if let Some(bad) = [&id.namespace, &id.name].into_iter().find(|it| !names::is_name(it)) {
        let bad: String = bad.chars().take(100).collect();
        return Err(
            Error::invalid(format!("`{bad}` is not a valid name")).hint(names::rule_hint(names::RULE, &bad))
        );
    }
    if value.is_empty() {
        return Err(Error::invalid(format!("the value of secret `{id}` is empty")));
    }
    if value.len() > SECRET_BYTES {
        return Err(Error::too_large(format!("the value of secret `{id}` exceeds {SECRET_BYTES} bytes")));
    }
    crate::alerts::secrets::check_value(&call.cluster.snapshot(), id, value)?;
    call.context.secret_store.seal(call.cluster, &label(id), value).await
}

/// Lists the jobs that deploy `version` of a secret after a write, and those that stay behind.
fn describe_write(state: &State, id: SecretId, version: u64, written: &WriteResult) -> SecretWrite {
    let WriteResult { changed, revision, .. } = *written;
    let (mut deployments, mut skipped) = (BTreeMap::new(), BTreeMap::new());
    for (record, _) in state.secret_users(&id) {
        let (job, current) = (record.key.name.clone(), record.current());
        let is_deploying = (current.deployment.status().is_active() || current.deployment.is_retrying())
            && !current.deployment.is_paused()
            && service_pins(&current.job).get(id.name.as_str()).is_none_or(|pin| *pin >= version);
        match record.versions.iter().find(|it| it.revision == revision) {
            Some(created) => drop(deployments.insert(job, created.version)),
            None if !state.is_behind(&record, &id.name, version) => {}
            None if is_deploying => drop(deployments.insert(job, current.version)),
            None => {
                let reason = state.secret_deployment_blocker(&record);
                let unknown =
                    format!("some allocations were not replaced; see `minijob status {}`", record.key);
                skipped.insert(job, reason.unwrap_or(unknown));
            }
        }
    }
    let prerequisites = prerequisites(state, &id, &deployments);
    let SecretId { namespace, name } = id;
    SecretWrite { namespace, name, changed, version, revision, deployments, prerequisites, skipped }
}

/// Returns the batch jobs that a new value of the secret runs again, and that must complete before a deployment.
fn prerequisites(
    state: &State,
    id: &SecretId,
    deployments: &BTreeMap<String, JobVersion>,
) -> BTreeMap<String, JobVersion> {
    let record_of = |name: &String| state.jobs.get(&JobKey::new(&id.namespace, name));
    let groups =
        deployments.keys().filter_map(record_of).flat_map(|record| record.current().job.groups.values());
    let dependencies =
        groups.flat_map(|group| &group.depends_on).filter(|it| it.condition == Condition::Completed);

    let runs_again = |record: &JobRecord| {
        let job = &record.current().job;
        !record.stopped && job.kind.is_batch() && job.groups.values().any(|group| reruns_for(group, &id.name))
    };
    let records = dependencies.filter_map(|dependency| record_of(dependency.job.as_ref()?));
    let rerun = records.filter(|record| runs_again(record));
    rerun.map(|record| (record.key.name.clone(), record.current().version)).collect()
}

/// Returns the bytes of a new value. They are empty if neither form is given.
fn decode_value(text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, Error> {
    let value = match (text, base64) {
        (text, None) => Ok(text.unwrap_or_default().into_bytes()),
        (None, Some(encoded)) => STANDARD.decode(encoded).map_err(|_| "`value_base64` is not valid base64"),
        (Some(_), Some(_)) => Err("`value` and `value_base64` are mutually exclusive"),
    };
    value.map_err(Error::invalid)
}

/// Removes a secret and all its versions.
///
/// # Errors
/// `refused` if the secret is in use.
impl Handler for RemoveSecret {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let id = writable(call.caller, SecretId::new(self.namespace, self.name))?;
        call.write(Kind::RemoveSecret { id }).await
    }
}

/// Lists the current versions of the secrets of a namespace. An empty namespace means all that the caller may
/// access.
impl Handler for ListSecrets {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<SecretList, Error> {
        let namespace = self.namespace.as_str();
        let is_listed = caller.listed(namespace)?;
        let state = cluster.snapshot();
        let mut users: BTreeMap<SecretId, Vec<&Arc<JobRecord>>> = BTreeMap::new();
        for (key, record) in state.jobs.iter().filter(|(key, _)| is_listed(key)) {
            for name in state.needed_pins(record).into_iter().map(|(name, _)| name).collect::<BTreeSet<_>>() {
                users.entry(SecretId::new(&key.namespace, name)).or_default().push(record);
            }
        }
        let is_visible = |id: &SecretId| {
            (namespace.is_empty() || id.namespace == namespace) && caller.can_see_namespace(&id.namespace)
        };
        let items = state.secrets.all.iter().filter(|(id, _)| is_visible(id)).filter_map(|(id, secret)| {
            Some(view(&state, (id, secret), secret.versions.last()?, &users.remove(id).unwrap_or_default()))
        });
        Ok(SecretList { items: items.collect(), next: None, revision: state.revision, warnings: Vec::new() })
    }
}

/// Lists the retained versions of a secret, newest first.
impl Handler for SecretHistory {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<SecretList, Error> {
        let (state, id) = (cluster.snapshot(), resolve(caller, SecretId::new(self.namespace, self.name))?);
        let (secret, users) = (find(&state, &id)?, state.secret_users(&id));
        let items = secret.versions.iter().rev().map(|version| {
            let receives =
                |pins: &BTreeSet<u64>| pins.iter().any(|pin| secret.resolve(*pin) == Some(version));
            let jobs = users.iter().filter(|(record, pins)| caller.can_see(&record.key) && receives(pins));
            view(&state, (&id, secret), version, &jobs.map(|(record, _)| record).collect::<Vec<_>>())
        });
        Ok(SecretList { items: items.collect(), next: None, revision: state.revision, warnings: Vec::new() })
    }
}

/// Returns a value, after the audit log has recorded the request. Defaults to the current version.
///
/// # Errors
/// `not_found` if the version is not retained or was destroyed, or an error of [`Cluster::audit`].
impl Handler for GetSecret {
    async fn handle(self, Call { context, cluster, caller, .. }: Call<'_>) -> Result<SecretValueView, Error> {
        let (state, id) = (cluster.snapshot(), resolve(caller, SecretId::new(self.namespace, self.name))?);
        let secret = find(&state, &id)?;
        let number = self.version.unwrap_or(secret.latest());
        let found = secret.versions.iter().find(|it| it.version == number && it.sealed.is_some());
        let found = found.ok_or_else(|| {
            let message = format!("the value of version {number} of secret `{id}` is not stored");
            let hint = format!("list the versions with `minijob secret history {id}`");
            Error::not_found(message).hint(hint)
        })?;
        cluster.audit(caller, "secret get", format!("{}/{} version {number}", id.namespace, id.name)).await?;
        Ok(SecretValueView::new(number, &context.secret_store.value(&state, &id, Some(found))?))
    }
}

/// Checks that all secrets of the jobs exist, so that a file with several jobs is refused as a whole.
///
/// # Errors
/// `refused`, naming the first job that lacks a secret.
pub(super) fn check_exist(cluster: &Cluster, jobs: &[Job]) -> Result<(), Error> {
    let state = cluster.snapshot();
    Ok(jobs.iter().try_for_each(|job| state.secrets.pin(&mut job.clone()))?)
}

fn resolve(caller: &Caller, id: SecretId) -> Result<SecretId, Error> {
    // The second call checks the default namespace, in which the caller may have no scope.
    Ok(SecretId::new(caller.namespace(&caller.namespace(&id.namespace)?)?, id.name))
}

fn writable(caller: &Caller, id: SecretId) -> Result<SecretId, Error> {
    let id = resolve(caller, id)?;
    caller.require_namespace(Capability::Submit, &id.namespace).map(|()| id)
}

fn find<'s>(state: &'s State, id: &SecretId) -> Result<&'s SecretRecord, Error> {
    state.secrets.get(&id.namespace, &id.name).ok_or_else(|| {
        Error::not_found(format!("secret `{id}` not found"))
            .hint("list the secrets with `minijob secret list`")
    })
}

fn view(
    state: &State,
    (id, secret): (&SecretId, &SecretRecord),
    version: &SecretVersion,
    jobs: &[&Arc<JobRecord>],
) -> SecretView {
    let behind = jobs.iter().filter(|record| state.is_behind(record, &id.name, secret.latest()));
    SecretView {
        namespace: id.namespace.clone(),
        name: id.name.clone(),
        version: version.version,
        at: version.at,
        actor: version.actor.clone(),
        has_value: version.sealed.is_some(),
        jobs: jobs.iter().map(|record| record.key.name.clone()).collect(),
        behind: behind.map(|record| record.key.name.clone()).collect(),
        used_by_alerts: version.version == secret.latest() && state.alerts_use_secret(id),
    }
}
