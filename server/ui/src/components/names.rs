//! The table of service names.

use askama::Template;
use proto::links;
use proto::view::ServiceName;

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
    let tone = match (service.healthy, service.copies) {
        (_, 0) => return Badge::new(Tone::Idle, "not running"),
        (0, _) => Tone::Bad,
        (healthy, copies) if healthy < copies => Tone::Warn,
        _ => Tone::Good,
    };
    Badge::new(tone, &format!("{} of {} healthy", service.healthy, service.copies))
}
