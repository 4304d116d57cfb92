//! The authenticated caller of a request and its permissions.

use std::net::IpAddr;

use pool::Owner;
use proto::api::Capability;
use proto::error::Error;
use proto::ids::JobKey;
use proto::model::DEFAULT_NAMESPACE;
use proto::model::access::{ADMIN_TOKEN, Role, Scope, only_namespace, show_scopes};
use proto::names;
use proto::wire::v1::Requester;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name recorded in events, job history and the audit log. For a token, this is the token's name.
    pub actor: String,
    /// The client's address, also if a follower forwarded the request.
    pub source: Option<IpAddr>,
    /// The role of the caller's token. `None` for an agent or a server.
    pub role: Option<Role>,
    /// The jobs that the caller may access. Empty means all jobs.
    pub scopes: Vec<Scope>,
    /// `Node` for an agent, and `Peer` for a server.
    pub member: Option<Capability>,
}

impl Caller {
    #[must_use]
    pub fn token(name: &str, role: Role, scopes: Vec<Scope>) -> Self {
        Self { actor: name.to_owned(), source: None, role: Some(role), scopes, member: None }
    }

    /// Returns the holder of the token `admin`, who has full access.
    #[must_use]
    pub fn admin() -> Self {
        Self::token(ADMIN_TOKEN, Role::Admin, Vec::new())
    }

    #[must_use]
    pub fn agent(actor: String) -> Self {
        Self { actor, member: Some(Capability::Node), ..Self::peer() }
    }

    /// Returns a server of the cluster, acting on its own behalf.
    #[must_use]
    pub fn peer() -> Self {
        let member = Some(Capability::Peer);
        Self { actor: "server".to_owned(), source: None, role: None, scopes: Vec::new(), member }
    }

    /// Returns the owner of a token's permits.
    #[must_use]
    pub fn owner(&self) -> Owner {
        let name = self.actor.clone();
        if self.has(Capability::Admin) { Owner::Admin(name) } else { Owner::Token(name) }
    }

    #[must_use]
    pub fn is_scoped(&self) -> bool {
        !self.scopes.is_empty()
    }

    /// Returns whether the caller has `capability`, for at least some jobs.
    #[must_use]
    pub fn has(&self, capability: Capability) -> bool {
        let is_cluster_wide = matches!(capability, Capability::Operator | Capability::Admin);
        match capability.role() {
            Some(needed) => self.role >= Some(needed) && !(is_cluster_wide && self.is_scoped()),
            None => self.member == Some(capability),
        }
    }

    #[must_use]
    pub fn requester(&self) -> Requester {
        Requester { token: self.actor.clone(), is_admin: self.has(Capability::Admin) }
    }

    /// Checks that the caller has `capability`. For a job, use [`Self::require_job`].
    ///
    /// # Errors
    /// `forbidden`, naming the missing permission and the role that has it.
    pub fn require(&self, capability: Capability) -> Result<(), Error> {
        if self.has(capability) {
            return Ok(());
        }
        let needs = match capability.role() {
            Some(role) if capability == Capability::Operator => {
                format!("the role {} without a scope", role.as_str())
            }
            Some(role) => format!("the role {}", role.as_str()),
            None => "the certificate of a cluster member".to_owned(),
        };
        Err(self.refusal(&format!("`{}`, which needs {needs}", capability.as_str())))
    }

    /// Checks that the caller has `capability` for a job. The result does not reveal whether the job exists.
    ///
    /// # Errors
    /// `forbidden`, naming the missing permission or scope.
    pub fn require_job(&self, capability: Capability, key: &JobKey) -> Result<(), Error> {
        self.require(capability)?;
        if self.can_see(key) {
            return Ok(());
        }
        let (capability, JobKey { namespace, name }) = (capability.as_str(), key);
        Err(self.refusal(&format!("`{capability}` for `{namespace}/{name}`, which is outside its scope")))
    }

    /// Checks that the caller has `capability` for all jobs of a namespace, as a change of its secrets requires.
    ///
    /// # Errors
    /// `forbidden`, naming the missing permission or scope.
    pub fn require_namespace(&self, capability: Capability, namespace: &str) -> Result<(), Error> {
        self.require(capability)?;
        let is_whole = |scope: &Scope| scope.has_namespace(namespace) && scope.jobs.is_none();
        if !self.is_scoped() || self.scopes.iter().any(is_whole) {
            return Ok(());
        }
        let permission = format!(
            "to change the secrets of `{namespace}` or remove it, which needs the whole namespace in its scope"
        );
        Err(self.refusal(&permission))
    }

    /// Resolves the namespace of a request. An empty name means the only namespace of the caller's scopes, or
    /// else the default namespace. The caller may still lack access to some or all of its jobs.
    ///
    /// # Errors
    /// `forbidden` if a namespace is requested in which the caller has no scope.
    pub fn namespace(&self, requested: &str) -> Result<String, Error> {
        if requested.is_empty() {
            return Ok(only_namespace(&self.scopes).unwrap_or(DEFAULT_NAMESPACE).to_owned());
        }
        if !self.can_see_namespace(requested) {
            let permission = format!("to access namespace `{requested}`, which is outside its scope");
            return Err(self.refusal(&permission));
        }
        Ok(requested.to_owned())
    }

    /// Returns the key of a job that a request names.
    ///
    /// # Errors
    /// See [`Self::namespace`].
    pub fn job_key(&self, namespace: &str, name: &str) -> Result<JobKey, Error> {
        Ok(JobKey::new(self.namespace(namespace)?, name))
    }

    /// Returns the filter for a list of jobs: those that the caller may see, in `namespace` unless it is empty.
    ///
    /// # Errors
    /// `forbidden` without the `read` permission or a scope in the namespace, and `invalid` for an impossible name.
    pub fn listed<'a>(&'a self, namespace: &'a str) -> Result<impl Fn(&JobKey) -> bool + 'a, Error> {
        self.require(Capability::Read)?;
        self.namespace(namespace)?;
        if !namespace.is_empty() && !names::is_name(namespace) {
            let message = format!("`{}` is not the name of a namespace", namespace.escape_debug());
            return Err(Error::invalid(message).hint("omit `namespace` to list all namespaces"));
        }

        Ok(move |key: &JobKey| (namespace.is_empty() || key.namespace == namespace) && self.can_see(key))
    }

    #[must_use]
    pub fn can_see(&self, key: &JobKey) -> bool {
        !self.is_scoped() || self.scopes.iter().any(|scope| scope.contains(key))
    }

    /// Returns whether the caller's scope includes all or part of a namespace.
    #[must_use]
    pub fn can_see_namespace(&self, namespace: &str) -> bool {
        !self.is_scoped() || self.scopes.iter().any(|scope| scope.has_namespace(namespace))
    }

    /// Returns a `forbidden` error. `permission` completes the sentence "the token lacks the permission".
    #[must_use]
    pub fn refusal(&self, permission: &str) -> Error {
        let who = match self.role {
            Some(role) if self.is_scoped() => {
                format!("token `{}` ({} in {})", self.actor, role.as_str(), show_scopes(&self.scopes))
            }
            Some(role) => format!("token `{}` ({})", self.actor, role.as_str()),
            None => self.actor.clone(),
        };
        Error::forbidden(format!("{who} lacks the permission {permission}"))
            .hint("use another token; an admin can create one with `minijob token create`")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployer(scopes: &[&str]) -> Caller {
        Caller::token("ci", Role::Deployer, scopes.iter().map(|scope| scope.parse().unwrap()).collect())
    }

    #[test]
    fn refusal_names_the_permission_and_the_role() {
        let message = deployer(&["shop"]).require(Capability::Exec).unwrap_err().message;
        assert_eq!(
            message,
            "token `ci` (deployer in shop) lacks the permission `exec`, which needs the role operator"
        );
    }

    #[test]
    fn scopes_decide_the_default_namespace_and_the_access_to_a_whole_namespace() {
        for (scopes, default, has_shop) in [
            (&[][..], "default", true),
            (&["shop"], "shop", true),
            (&["shop/a", "shop/b-*"], "shop", false),
            (&["bank", "shop/a"], "default", false),
        ] {
            let caller = deployer(scopes);
            assert_eq!(caller.namespace("").unwrap(), default);
            assert_eq!(caller.require_namespace(Capability::Submit, "shop").is_ok(), has_shop, "{scopes:?}");
            assert_eq!(caller.namespace("other").is_ok(), scopes.is_empty());
        }
    }
}
