//! The sources of the node map and of a node's page.

use std::time::Duration;

use proto::api::nodes::{GetNode, ListMonitored, ListNodes};
use proto::error::Error;
use proto::model::Liveness;
use proto::view::{MonitoredList, NodeView};
use serde::Deserialize;
use ui::Page;
use ui::pages::nodes::{AllocLinks, Loss};
use ui::pages::{node, nodes};

use super::{Source, viewer};
use crate::api::Context;
use crate::api::handlers::{self, Caller};

/// Time between two updates of the usage, which changes without a change of the state. The map of a large cluster is
/// expensive, so it is updated less often.
const REFRESH: Duration = Duration::from_secs(5);
const REFRESH_PER_NODE: Duration = Duration::from_millis(100);
const MAX_REFRESH: Duration = Duration::from_secs(15);
/// Time between two updates while a loss simulation has no result yet.
const REFRESH_WHILE_SIMULATING: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub(in crate::api) struct Nodes {
    #[serde(default)]
    q: String,
    /// Kept until the state changes, because these lists are the most expensive part.
    #[serde(skip)]
    cached: Option<(MonitoredList, AllocLinks)>,
    #[serde(skip)]
    refresh: Duration,
}

impl Source for Nodes {
    fn refresh(&self) -> Duration {
        self.refresh
    }

    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let list = context.run(caller, ListNodes::default()).await?;
        let cached = match self.cached.take().filter(|(monitored, _)| monitored.revision == list.revision) {
            Some(cached) => cached,
            None => (
                context.run(caller, ListMonitored {}).await?,
                AllocLinks::new(&handlers::list_running(&context.cluster, caller)?, &self.q),
            ),
        };
        let (monitored, allocs) = &*self.cached.insert(cached);
        let losses: Vec<_> = list.items.iter().map(|node| loss(context, caller, node)).collect();
        self.refresh = refresh(list.items.iter().zip(&losses));
        Ok(nodes::Nodes {
            is_admin: viewer(caller).is_admin,
            nodes: list.items,
            losses,
            monitored,
            allocs,
            query: &self.q,
        }
        .page())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Node {
    name: String,
    #[serde(skip)]
    refresh: Duration,
}

impl Source for Node {
    fn refresh(&self) -> Duration {
        self.refresh
    }

    async fn render(&mut self, context: &Context, caller: &Caller) -> Result<Page, Error> {
        let status = context.run(caller, GetNode { name: self.name.clone() }).await?;
        let why = handlers::explain_node(&context.cluster, caller, &self.name).ok();
        let loss = loss(context, caller, &status.node);
        self.refresh = refresh([(&status.node, &loss)].into_iter());
        Ok(node::Node { viewer: viewer(caller), loss, status, why }.page())
    }
}

fn loss(context: &Context, caller: &Caller, node: &NodeView) -> Option<Loss> {
    context.losses.get(&context.cluster, caller, node).map(|(view, as_of)| Loss { view, as_of })
}

fn refresh<'a>(mut nodes: impl ExactSizeIterator<Item = (&'a NodeView, &'a Option<Loss>)>) -> Duration {
    let idle = (REFRESH_PER_NODE * nodes.len() as u32).clamp(REFRESH, MAX_REFRESH);
    let is_simulating = nodes.any(|(node, loss)| node.liveness == Liveness::Up && loss.is_none());
    if is_simulating { REFRESH_WHILE_SIMULATING } else { idle }
}
