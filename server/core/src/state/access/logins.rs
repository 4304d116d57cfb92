//! The cluster's logins to other systems. Their passwords are encrypted like secrets, but no job can read them.

use proto::model::{Group, ImageName};
use serde::{Deserialize, Serialize};

use super::secrets::SealedValue;
use crate::state::apply::ApplyResult;
use crate::state::table::retain;
use crate::state::{Changes, Rejection, State};

const LOGINS_PER_NAMESPACE: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LoginId {
    /// A container registry, for the jobs of one namespace or of all.
    Registry { namespace: Option<String>, host: String },
    /// The URL under which the leader stores snapshots. The state has at most one.
    Bucket(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub username: String,
    pub password: SealedValue,
    /// The reason why the uploads to a bucket fail.
    pub failure: Option<String>,
}

impl LoginId {
    /// Returns the label that binds a ciphertext to its login.
    #[must_use]
    pub fn label(&self) -> String {
        match self {
            Self::Registry { namespace: None, host } => format!("registry {host}"),
            Self::Registry { namespace: Some(namespace), host } => format!("registry {host} in {namespace}"),
            Self::Bucket(url) => format!("bucket {url}"),
        }
    }

    const fn namespace(&self) -> Option<&String> {
        match self {
            Self::Registry { namespace, .. } => namespace.as_ref(),
            Self::Bucket(_) => None,
        }
    }
}

impl State {
    /// Returns the login with which a namespace pulls an image. The namespace's own precedes that of the cluster.
    #[must_use]
    pub fn registry_login(&self, namespace: &str, image: &str) -> Option<(&LoginId, &Login)> {
        if self.secrets.logins.is_empty() {
            return None;
        }
        let host = ImageName::parse(image).ok()?.registry;
        let ids = [Some(namespace.to_owned()), None]
            .map(|namespace| LoginId::Registry { namespace, host: host.clone() });
        ids.iter().find_map(|id| self.secrets.logins.get_key_value(id))
    }

    /// Returns the logins for those images of a group that have no `docker.auth`.
    pub fn registry_logins(
        &self,
        namespace: &str,
        group: &Group,
    ) -> impl Iterator<Item = (&LoginId, &Login)> {
        let containers = group.tasks.values().filter_map(|task| task.container());
        let anonymous = containers.filter(|container| container.auth.is_none());
        anonymous.filter_map(move |container| self.registry_login(namespace, &container.image))
    }

    /// Returns the URL and the login of the bucket for snapshots.
    #[must_use]
    pub fn snapshot_bucket(&self) -> Option<(&str, &Login)> {
        match self.secrets.logins.iter().next_back()? {
            (LoginId::Bucket(url), login) => Some((url, login)),
            _ => None,
        }
    }

    /// Stores or removes a login.
    pub(in crate::state) fn put_login(
        &mut self,
        id: LoginId,
        login: Option<Login>,
        changes: &mut Changes,
    ) -> ApplyResult {
        let Some(login) = login else {
            let removed = self.secrets.logins.remove(&id);
            return Ok(self.written(removed.is_some()));
        };
        if self.secrets.key.as_ref().is_none_or(|key| key.id != login.password.key_id) {
            return Err(Rejection::conflict("the key for secrets has changed").hint("try again"));
        }
        let others =
            self.secrets.logins.keys().filter(|other| **other != id && other.namespace() == id.namespace());
        if others.count() >= LOGINS_PER_NAMESPACE {
            return Err(Rejection::refused(format!(
                "the limit of {LOGINS_PER_NAMESPACE} logins has been reached"
            )));
        }

        match id {
            LoginId::Bucket(_) => {
                retain(&mut self.secrets.logins, |other, _| !matches!(other, LoginId::Bucket(_)))
            }
            // The allocations that are waiting for an image get the login at once.
            LoginId::Registry { .. } => self.nodes.iter().for_each(|(node, _)| changes.nodes.node(*node)),
        }
        self.secrets.logins.insert(id, login);
        Ok(self.written(true))
    }

    pub(in crate::state) fn report_upload(
        &mut self,
        url: String,
        failure: Option<String>,
    ) -> crate::state::Outcome {
        if let Some(login) = self.secrets.logins.get_mut(&LoginId::Bucket(url)) {
            login.failure = failure;
        }
        crate::state::Outcome::Done
    }
}
