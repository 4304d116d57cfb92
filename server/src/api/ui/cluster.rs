//! The sources of the servers page, the volumes, the secrets, the tokens and the audit log.

use std::time::Duration;

use futures::TryStreamExt;
use proto::api::cluster::ListSettings;
use proto::api::secrets::ListSecrets;
use proto::api::streams::ListAudit;
use proto::api::tokens::ListTokens;
use proto::error::Error;
use serde::Deserialize;
use ui::Page;
use ui::pages::{access, cluster};

use super::{Source, servers, viewer};
use crate::api::Context;
use crate::api::handlers::{self, Caller};

#[derive(Deserialize)]
pub(in crate::api) struct Servers {}

impl Source for Servers {
    /// Whether a server responds is not part of the cluster state.
    fn refresh(&self) -> Duration {
        servers::PROBE_INTERVAL
    }

    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let settings = context.run(caller, ListSettings {}).await?;
        let servers = servers::list(context).await;
        Ok(cluster::Servers { viewer: viewer(caller), servers, settings }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Audit {
    #[serde(default)]
    q: String,
    before: Option<u64>,
}

impl Source for Audit {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        // The first page is the one that stays open. One more entry tells whether it has a successor.
        let limit =
            if self.q.is_empty() && self.before.is_none() { cluster::ENTRIES_SHOWN as u32 + 1 } else { 0 };
        let lists =
            handlers::list_audit(&context.cluster, caller, ListAudit { limit, ..Default::default() })?;
        let entries = lists.map_ok(|list| list.items).try_concat().await?;
        Ok(cluster::Audit::new(viewer(caller), entries, &self.q, self.before).page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Secrets {}

impl Source for Secrets {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let list = context.run(caller, ListSecrets { namespace: String::new() }).await?;
        Ok(access::Secrets { viewer: viewer(caller), list }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Tokens {}

impl Source for Tokens {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let list = context.run(caller, ListTokens {}).await?;
        Ok(access::Tokens { viewer: viewer(caller), list }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Volumes {}

impl Source for Volumes {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let list = context
            .run(caller, proto::api::jobs::ListVolumes { namespace: String::new(), sizes: true })
            .await?;
        Ok(cluster::Volumes { viewer: viewer(caller), list }.page())
    }
}
