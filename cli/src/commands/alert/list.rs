//! What lasts, what is over, and the channels.

use proto::model::Alert;
use proto::time::{Timestamp, now};
use proto::view::{AlertList, ChannelView};

use super::file::present;
use crate::api_client::Servers;
use crate::commands::events::tone;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Cell, Out, Table, Tone, ago, span};
use crate::runtime;

pub(super) fn open(global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let list = runtime::small(async { Ok(present(&Servers::new(global)?).await?) })?;
    if out.json {
        return document(&mut out, list.view, |alert| alert.ended.is_none());
    }
    let now = now();
    let lasting: Vec<&Alert> = list.view.items.iter().filter(|alert| alert.ended.is_none()).collect();
    if lasting.is_empty() {
        let is_known = !list.view.channels.is_empty();
        out.line(if is_known {
            "nothing is wrong"
        } else {
            "nobody is told, so nothing is noted; `minijob status` shows what fails"
        })?;
    } else {
        let mut table = Table::new(&out, &["ID", "FOR", "WHAT IS WRONG", "WHO KNOWS"]);
        for alert in lasting {
            let who = who_knows(&list.view, alert, now);
            let age = span(now.since(alert.since));
            table.row(vec![
                id(alert),
                age.into(),
                Cell::toned(tone(alert.severity), &alert.summary),
                who.into(),
            ]);
        }
        out.line(&table.render())?;
    }
    for mute in &list.view.mutes {
        out.line(&format!("{} is muted for {} by {}", mute.subject, span(mute.until.since(now)), mute.by))?;
    }
    list.view.warnings.iter().try_for_each(|warning| out.toned(Tone::Bad, warning))?;
    Ok(Exit::DONE)
}

fn document(out: &mut Out, mut list: AlertList, shown: impl Fn(&Alert) -> bool) -> Result<Exit, Failure> {
    list.items.retain(shown);
    out.document(&list).map(|()| Exit::DONE)
}

fn id(alert: &Alert) -> Cell {
    format!("#{}", alert.id).into()
}

fn who_knows(list: &AlertList, alert: &Alert, now: Timestamp) -> String {
    if let Some(known) = &alert.acknowledged {
        return format!("{}, {}", known.by, ago(now, known.at));
    }
    let is_muted = list.mutes.iter().any(|mute| mute.subject == alert.subject || mute.subject == "*");
    match (alert.told, is_muted) {
        (0, true) => "nobody: muted".to_owned(),
        (0, false) => "nobody yet".to_owned(),
        (told, _) => {
            let names = |is_taken: bool| {
                let some = alert.channels.iter().filter(|(_, name)| name.is_empty() != is_taken);
                some.map(|(channel, _)| channel.clone()).collect::<Vec<_>>().join(", ")
            };
            let (taken, waiting) = (names(true), names(false));
            let again = if told > 1 { format!(", {told} times") } else { String::new() };
            match (taken.is_empty(), waiting.is_empty()) {
                (true, _) => format!("nobody yet: {waiting} did not take it"),
                (false, true) => format!("told by {taken}{again}"),
                (false, false) => format!("told by {taken}{again}; not yet by {waiting}"),
            }
        }
    }
}

pub(super) fn history(global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let list = runtime::small(async { Ok(present(&Servers::new(global)?).await?) })?;
    if out.json {
        return document(&mut out, list.view, |alert| alert.ended.is_some());
    }
    let mut table = Table::new(&out, &["ID", "BEGAN", "LASTED", "WHAT WAS WRONG", "TOLD"]);
    for alert in &list.view.items {
        let Some(ended) = alert.ended else { continue };
        table.row(vec![
            id(alert),
            alert.since.to_string().into(),
            span(ended.since(alert.since)).into(),
            Cell::toned(tone(alert.severity), &alert.summary),
            alert.channels.keys().cloned().collect::<Vec<_>>().join(", ").into(),
        ]);
    }
    out.line(&table.render())?;
    Ok(Exit::DONE)
}

pub(super) fn channels(global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let list = runtime::small(async { Ok(present(&Servers::new(global)?).await?) })?;
    if out.json {
        out.passed_on(&list.raw)?;
        return Ok(Exit::DONE);
    }
    let now = now();
    if !list.view.channels.is_empty() {
        let mut table = Table::new(&out, &["CHANNEL", "KIND", "STATE", "WAITING", "LAST MESSAGE"]);
        for channel in &list.view.channels {
            table.row(vec![
                Cell::toned(Tone::Strong, &channel.name),
                channel.kind.as_str().into(),
                state(channel, now),
                channel.waiting.to_string().into(),
                channel.taken_at.map_or_else(|| "none yet".to_owned(), |at| ago(now, at)).into(),
            ]);
        }
        out.line(&table.render())?;
    }
    list.view.warnings.iter().try_for_each(|warning| out.toned(Tone::Bad, warning))?;
    Ok(Exit::DONE)
}

fn state(channel: &ChannelView, now: Timestamp) -> Cell {
    match channel.failing_since {
        Some(since) => {
            let dropped =
                if channel.dropped == 0 { String::new() } else { format!(", {} dropped", channel.dropped) };
            Cell::toned(Tone::Bad, format!("takes none since {}{dropped}: {}", ago(now, since), channel.why))
        }
        None if channel.taken_at.is_none() => Cell::from("not tried yet"),
        None => Cell::toned(Tone::Good, "works"),
    }
}
