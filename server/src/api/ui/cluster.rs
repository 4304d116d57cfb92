//! The sources of the pages about the cluster: servers, volumes, secrets, tokens, the audit log and alerts.

use std::time::Duration;

use futures::TryStreamExt;
use proto::api::alerts::ListAlerts;
use proto::api::cluster::ListSettings;
use proto::api::jobs::ListVolumes;
use proto::api::secrets::ListSecrets;
use proto::api::streams::ListAudit;
use proto::api::tokens::ListTokens;
use proto::error::Error;
use serde::Deserialize;
use ui::Page;
use ui::pages::{access, alerts, cluster};

use super::{Source, servers, viewer};
use crate::api::handlers::{self, Call};

#[derive(Deserialize)]
pub(in crate::api) struct Servers {}

impl Source for Servers {
    /// Whether a server responds is not part of the cluster state.
    fn refresh(&self) -> Duration {
        servers::PROBE_INTERVAL
    }

    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let settings = call.run(ListSettings {}).await?;
        let servers = servers::list(call.context).await;
        Ok(cluster::Servers { viewer: viewer(call.caller), servers, settings }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Audit {
    #[serde(default)]
    q: String,
    before: Option<u64>,
}

impl Source for Audit {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        // The first page is the one that stays open. One more entry tells whether it has a successor.
        let limit =
            if self.q.is_empty() && self.before.is_none() { cluster::ENTRIES_SHOWN as u32 + 1 } else { 0 };
        let lists = handlers::list_audit(call, ListAudit { limit, ..Default::default() })?;
        let entries = lists.map_ok(|list| list.items).try_concat().await?;
        Ok(cluster::Audit::new(viewer(call.caller), entries, &self.q, self.before).page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Secrets {}

impl Source for Secrets {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let list = call.run(ListSecrets { namespace: String::new() }).await?;
        Ok(access::Secrets { viewer: viewer(call.caller), list }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Tokens {}

impl Source for Tokens {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let list = call.run(ListTokens {}).await?;
        Ok(access::Tokens { viewer: viewer(call.caller), list }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Volumes {}

impl Source for Volumes {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let list = call.run(ListVolumes { namespace: String::new(), sizes: true }).await?;
        Ok(cluster::Volumes { viewer: viewer(call.caller), list }.page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Alerts {
    id: Option<u64>,
    #[serde(default)]
    q: String,
}

impl Source for Alerts {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let list = call.run(ListAlerts {}).await?;
        let alerts = alerts::Alerts { viewer: viewer(call.caller), list, search: self.q.clone() };
        let Some(id) = self.id else { return Ok(alerts.page()) };
        alerts.page_of(id).ok_or_else(|| {
            Error::not_found(format!("alert {id} not found"))
                .hint("it may have been resolved long ago, or concern a job outside your token's scope")
        })
    }
}
