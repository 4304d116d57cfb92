//! Lists firing alerts, resolved alerts and channels.

use proto::api::alerts::ListAlerts;
use proto::model::Alert;
use proto::time::{Timestamp, now};
use proto::view::{AlertList, ChannelView};

use crate::api_client;
use crate::commands::events::tone;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, ago, cells, format_duration};

pub(super) fn firing(global: &Global) -> Result<Exit, Failure> {
    let mut list = api_client::send(global, &ListAlerts {})?;
    list.items.retain(|alert| alert.ended.is_none());
    Out::new(global).print(&list, |out| show_firing(out, &list, now()))
}

fn show_firing(out: &mut Out, list: &AlertList, now: Timestamp) -> Result<(), Failure> {
    let mut table = Table::new(out, &["ID", "FOR", "NOTIFIED", "ALERT"]);
    for alert in &list.items {
        let notified = notification_status(list, alert, now);
        let age = format_duration(now.since(alert.since));
        table.row(cells![id(alert), age, notified, summary(alert)]);
        for line in &alert.details {
            table.row(cells!["", "", "", line]);
        }
    }
    if !list.items.is_empty() {
        out.line(&table.render())?;
    } else if list.channels.is_empty() {
        out.line("alerts are not recorded without a channel; run `minijob status` to see failing jobs")?;
    } else {
        out.line("no alerts are firing")?;
    }
    for mute in &list.mutes {
        let remaining = format_duration(mute.until.since(now));
        out.line(&format!("{} is muted for {remaining} by {}", mute.subject, mute.by))?;
    }
    list.warnings.iter().try_for_each(|warning| out.warning(warning))
}

fn summary(alert: &Alert) -> Cell {
    Cell::toned(tone(alert.severity), &alert.summary)
}

fn id(alert: &Alert) -> String {
    format!("#{}", alert.id)
}

fn notification_status(list: &AlertList, alert: &Alert, now: Timestamp) -> String {
    match &alert.acknowledged {
        Some(ack) => format!("acknowledged by {}, {}", ack.by, ago(now, ack.at)),
        None => list.notification_status(alert),
    }
}

pub(super) fn history(global: &Global) -> Result<Exit, Failure> {
    let mut list = api_client::send(global, &ListAlerts {})?;
    list.items.retain(|alert| alert.ended.is_some());
    let rows = list.items.iter().filter_map(|alert| {
        let duration = format_duration(alert.ended?.since(alert.since));
        let channels = alert.channels.keys().cloned().collect::<Vec<_>>().join(", ");
        Some(cells![id(alert), alert.since, duration, channels, summary(alert)])
    });
    Out::new(global).print(&list, |out| out.table(&["ID", "STARTED", "DURATION", "NOTIFIED", "ALERT"], rows))
}

pub(super) fn channels(global: &Global) -> Result<Exit, Failure> {
    api_client::fetch(global, &ListAlerts {})?.print(global, |out, list| {
        let now = now();
        let rows = list.channels.iter().map(|channel| {
            let last = channel.delivered_at.map_or_else(|| "none yet".to_owned(), |at| ago(now, at));
            cells![Cell::strong(&channel.name), channel.kind, state(channel, now), channel.waiting, last]
        });
        if !list.channels.is_empty() {
            out.table(&["CHANNEL", "KIND", "STATE", "QUEUED", "LAST MESSAGE"], rows)?;
        }
        list.warnings.iter().try_for_each(|warning| out.warning(warning))
    })
}

fn state(channel: &ChannelView, now: Timestamp) -> Cell {
    match channel.failing_since {
        Some(since) => {
            let dropped =
                if channel.dropped == 0 { String::new() } else { format!(", {} dropped", channel.dropped) };
            Cell::toned(Tone::Bad, format!("failing since {}{dropped}: {}", ago(now, since), channel.message))
        }
        None if channel.delivered_at.is_none() => Cell::from("untested"),
        None => Cell::toned(Tone::Good, "ok"),
    }
}
