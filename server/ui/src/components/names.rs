//! The table of service names.

use askama::Template;
use proto::links;
use proto::view::{RoleNames, ServiceName};

use super::{Badge, Tone};

/// Lists names in their given order. The caller provides the empty state.
#[derive(Debug, Template)]
#[template(path = "components/names.html")]
pub struct NameTable<'a> {
    rows: Vec<&'a ServiceName>,
}

impl<'a> NameTable<'a> {
    pub fn new(names: impl IntoIterator<Item = &'a ServiceName>) -> Self {
        Self { rows: names.into_iter().collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

fn health(service: &ServiceName) -> Badge {
    let Some(roles) = service.roles.as_ref().filter(|_| service.copies > 0) else {
        return healthy_count(service.healthy, service.copies);
    };
    match &roles.primary {
        Some(alloc) => Badge::new(Tone::Good, &format!("primary {alloc}")),
        None => Badge::new(Tone::Bad, "no single primary"),
    }
}

fn replica_health(service: &ServiceName, roles: &RoleNames) -> Badge {
    healthy_count(roles.healthy_replicas, service.copies.saturating_sub(1).max(roles.healthy_replicas))
}

fn healthy_count(healthy: u32, copies: u32) -> Badge {
    let tone = match (healthy, copies) {
        (_, 0) => return Badge::new(Tone::Idle, "not running"),
        (0, _) => Tone::Bad,
        (healthy, copies) if healthy < copies => Tone::Warn,
        _ => Tone::Good,
    };
    Badge::new(tone, &format!("{healthy} of {copies} healthy"))
}
