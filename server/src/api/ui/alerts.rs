//! The source of the alerts page and of the page of one alert.

use proto::api::alerts::ListAlerts;
use proto::error::{Error, Kind};
use serde::Deserialize;
use ui::Page;
use ui::pages::alerts;

use super::{Source, viewer};
use crate::api::Context;
use crate::api::handlers::Caller;

#[derive(Deserialize)]
pub(in crate::api) struct Alerts {
    id: Option<u64>,
    #[serde(default)]
    q: String,
}

impl Source for Alerts {
    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let list = context.run(caller, ListAlerts {}).await?;
        let alerts = alerts::Alerts { viewer: viewer(caller), list, search: self.q.clone() };
        let Some(id) = self.id else { return Ok(alerts.page()) };
        alerts.page_of(id).ok_or_else(|| {
            Error::new(Kind::NotFound, format!("alert {id} not found"))
                .hint("it may have been resolved long ago, or concern a job outside your token's scope")
        })
    }
}
