//! `minijob service list`: the names of groups and slots.

use proto::api::jobs::ListServiceNames;
use proto::view::{ServiceName, SlotName};

use crate::api_client;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Tone, cells};

pub(super) fn main(global: &Global, job: Option<&str>) -> Result<Exit, Failure> {
    let (namespace, job) = global.filter(job);
    let request = ListServiceNames { namespace: namespace.to_owned(), job: job.to_owned() };
    api_client::fetch(global, &request)?.print(global, |out, list| {
        if list.items.is_empty() {
            return out.line("no service names; only service and system groups have one");
        }
        out.table(&["NAME", "ADDRESS", "PORTS", "HEALTHY", "OPEN TO"], list.items.iter().map(row))?;
        let slots: Vec<&SlotName> = list.items.iter().flat_map(|service| &service.slots).collect();
        if !slots.is_empty() {
            out.line("")?;
            out.table(&["SLOT NAME", "ADDRESS", "NODE", "HEALTH"], slots.into_iter().map(slot_row))?;
        }
        list.warnings.iter().try_for_each(|warning| out.warning(warning))
    })
}

fn row(service: &ServiceName) -> Vec<Cell> {
    let tone = match (service.healthy, service.copies) {
        (_, 0) => Tone::Dim,
        (0, _) => Tone::Bad,
        (healthy, copies) if healthy < copies => Tone::Warn,
        _ => Tone::Good,
    };
    let healthy = Cell::toned(tone, format!("{} of {}", service.healthy, service.copies));
    let name = Cell::strong(&service.name);
    cells![name, service.address, service.show_ports(), healthy, service.show_callers()]
}

fn slot_row(slot: &SlotName) -> Vec<Cell> {
    let health = match (&slot.node_name, slot.healthy) {
        (None, _) => Cell::toned(Tone::Dim, "no allocation"),
        (_, true) => Cell::toned(Tone::Good, "healthy"),
        (_, false) => Cell::toned(Tone::Warn, "not healthy"),
    };
    let name = slot.name.clone().unwrap_or_else(|| format!("(none for slot {})", slot.index));
    cells![name, slot.address, slot.node_name.as_deref().unwrap_or_default(), health]
}
