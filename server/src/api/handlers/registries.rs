//! Stores, lists and removes the logins to container registries.

use proto::api::Capability;
use proto::api::secrets::{ListRegistries, LoginRegistry, LogoutRegistry};
use proto::error::Error;
use proto::ids::random_request_id;
use proto::model::{Auth, DEFAULT_REGISTRY, ImageName};
use proto::view::{RegistryLogin, WriteResult};
use server_core::state::Kind;
use server_core::state::logins::{Login, LoginId};

use super::{Call, Caller, Handler};

const USERNAME_BYTES: usize = 1 << 10;
/// Google's registries take a whole JSON key as the password.
const PASSWORD_BYTES: usize = 16 << 10;

/// # Errors
/// `forbidden` unless an admin sets the login of the cluster, or `invalid`.
impl Handler for LoginRegistry {
    async fn handle(self, call: Call<'_>) -> Result<RegistryLogin, Error> {
        let Self { name, namespace, username, password } = self;
        let namespace = scope(call.caller, &namespace)?;
        let registry = host(&name)?;

        let id = LoginId::Registry { namespace: namespace.clone(), host: registry.clone() };
        store_login(call, id, Auth { username: username.clone(), password }).await?;
        Ok(RegistryLogin { registry, namespace, username })
    }
}

impl Handler for LogoutRegistry {
    async fn handle(self, call: Call<'_>) -> Result<WriteResult, Error> {
        let id =
            LoginId::Registry { namespace: scope(call.caller, &self.namespace)?, host: host(&self.name)? };
        let missing = Error::not_found(format!("there is no login for {}", id.label()));

        let result = call.write(Kind::PutLogin { id, login: None }).await?;
        if result.changed { Ok(result) } else { Err(missing.hint("run `minijob registry list`")) }
    }
}

/// Lists the logins of the cluster, and those of the selected namespaces.
impl Handler for ListRegistries {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<Vec<RegistryLogin>, Error> {
        if !self.namespace.is_empty() {
            caller.namespace(&self.namespace)?;
        }
        let is_listed = |namespace: &String| {
            caller.can_see_namespace(namespace) && (self.namespace.is_empty() || self.namespace == *namespace)
        };

        let mut logins = Vec::new();
        for (id, login) in &cluster.snapshot().secrets.logins {
            if let LoginId::Registry { namespace, host } = id.clone()
                && namespace.as_ref().is_none_or(is_listed)
            {
                logins.push(RegistryLogin { registry: host, namespace, username: login.username.clone() });
            }
        }
        Ok(logins)
    }
}

pub(super) async fn store_login(
    call: Call<'_>,
    id: LoginId,
    Auth { username, password }: Auth,
) -> Result<(), Error> {
    if !(1..=USERNAME_BYTES).contains(&username.len()) || !(1..=PASSWORD_BYTES).contains(&password.len()) {
        let message = format!(
            "the user name needs 1 to {USERNAME_BYTES} bytes, and the password 1 to {PASSWORD_BYTES}"
        );
        return Err(Error::invalid(message));
    }
    let password = call.context.secret_store.seal(call.cluster, &id.label(), password.as_bytes()).await?;

    // A retry has another ciphertext, so it is another command.
    let call = Call { request: random_request_id(), ..call };
    call.write(Kind::PutLogin { id, login: Some(Login { username, password, failure: None }) })
        .await
        .map(drop)
}

/// Returns the namespace to which a login applies, or `None` for the cluster.
fn scope(caller: &Caller, namespace: &str) -> Result<Option<String>, Error> {
    if namespace.is_empty() {
        let hint = "only an admin can change a login of the whole cluster; pass `--namespace`";
        return caller.require(Capability::Admin).map(|()| None).map_err(|error| error.hint(hint));
    }
    caller.require_namespace(Capability::Submit, namespace)?;
    if !proto::names::is_name(namespace) {
        return Err(Error::invalid(format!("`{namespace:.100}` is not a valid namespace")));
    }
    Ok(Some(namespace.to_owned()))
}

/// Returns the registry as image names have it. It also accepts the spellings of `docker login`.
fn host(text: &str) -> Result<String, Error> {
    let host = text.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    if matches!(host, "index.docker.io" | "index.docker.io/v1" | "registry-1.docker.io") {
        return Ok(DEFAULT_REGISTRY.to_owned());
    }

    match ImageName::parse(&format!("{host}/image")) {
        Ok(name) if name.registry == host => Ok(name.registry),
        _ => Err(Error::invalid(format!("`{text:.100}` is not the host of a registry")).hint(
            "write the part of the image name before the first `/`, such as `ghcr.io`, or `docker.io`",
        )),
    }
}
