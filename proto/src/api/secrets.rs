//! The operations on secrets, and on the logins that are stored like them.

use std::collections::BTreeMap;

use crate::view::{BucketSnapshot, RegistryLogin, SecretList, SecretValueView, SecretWrite, WriteResult};

operations! {
    /// List secrets and the jobs that use them
    ListSecrets -> SecretList, Needs(Read), LeaderRead, get "/v1/secrets" {
        query { namespace: String }
    }

    /// Set a secret and deploy the jobs that use it
    SetSecret -> SecretWrite, Needs(Submit), LeaderWrite, post "/v1/secrets/{name}" {
        path { name: String }
        query { namespace: String }
        body + request_id {
            /// The new value. Exactly one of `value` and `value_base64` is required.
            value: Option<String>,
            value_base64: Option<String>,
            /// Destroys the older values, and does not roll back a job whose deployment fails.
            #[serde(default)] no_rollback: bool,
        }
    }

    /// Set several secrets in one step, and deploy each job that uses them once
    SetSecrets -> Vec<SecretWrite>, Needs(Submit), LeaderWrite, post "/v1/secrets" {
        query { namespace: String }
        body + request_id {
            /// The new values by name, in Base64.
            #[serde(default)] values_base64: BTreeMap<String, String>,
            /// Destroys the older values, and does not roll back a job whose deployment fails.
            #[serde(default)] no_rollback: bool,
        }
    }

    /// Remove a secret that is not in use
    RemoveSecret -> WriteResult, Needs(Submit), LeaderWrite, delete "/v1/secrets/{name}" {
        path { name: String }
        query + request_id { namespace: String }
    }

    /// List the retained versions of a secret, newest first
    SecretHistory -> SecretList, Needs(Read), LeaderRead, get "/v1/secrets/{name}/history" {
        path { name: String }
        query { namespace: String }
    }

    /// Read the value of a secret, which the audit log records
    GetSecret -> SecretValueView, Needs(Admin), LeaderWrite, post "/v1/secrets/{name}/reveal" {
        path { name: String }
        query { namespace: String }
        body {
            /// Defaults to the current version.
            version: Option<u64>,
        }
    }

    /// List the logins to container registries
    ListRegistries -> Vec<RegistryLogin>, Needs(Read), LeaderRead, get "/v1/registries" {
        query { namespace: String }
    }

    /// Store the login with which all nodes pull from a registry. Without a namespace, it applies to all
    LoginRegistry -> RegistryLogin, Needs(Submit), LeaderWrite, post "/v1/registries/{name}" {
        path { name: String }
        query { namespace: String }
        body { username: String, password: String }
    }

    /// Remove the login to a registry
    LogoutRegistry -> WriteResult, Needs(Submit), LeaderWrite, delete "/v1/registries/{name}" {
        path { name: String }
        query + request_id { namespace: String }
    }

    /// Upload encrypted snapshots to an S3 bucket from now on, and return the URL of the first
    SetBucket -> String, Needs(Admin), LeaderWrite, post "/v1/snapshots/bucket" {
        body {
            /// `https://HOST/BUCKET/PREFIX`, optionally with `?region=NAME`.
            url: String,
            key_id: String,
            secret_key: String,
        }
    }

    /// Stop uploading snapshots
    RemoveBucket -> WriteResult, Needs(Admin), LeaderWrite, delete "/v1/snapshots/bucket" {
        query + request_id {}
    }

    /// Replace the cluster state with a snapshot from an S3 bucket
    RestoreFromBucket -> BucketSnapshot, Needs(Admin), LeaderWrite, post "/v1/snapshots/restore" {
        body + request_id {
            /// The URL of a snapshot, or that of the bucket for its newest one.
            url: String,
            key_id: String,
            secret_key: String,
            /// Cluster keys that the snapshot may need besides those of the servers.
            #[serde(default)] old_keys: Vec<String>,
            /// Restores the snapshot of another cluster although this one has jobs.
            #[serde(default)] force: bool,
            /// Only download and describe the snapshot.
            #[serde(default)] dry_run: bool,
        }
    }
}

impl SetSecrets {
    /// Returns the request for values that are not encoded yet.
    #[must_use]
    pub fn from_bytes(namespace: String, values: &BTreeMap<String, Vec<u8>>, no_rollback: bool) -> Self {
        let encoded = values.iter().map(|(name, value)| (name.clone(), data_encoding::BASE64.encode(value)));
        Self { namespace, values_base64: encoded.collect(), no_rollback }
    }
}
