//! The operations on alerts.

use std::collections::BTreeMap;

use crate::view::{AlertList, ChatList, WriteResult};

operations! {
    /// List alerts, notification channels and mutes
    ListAlerts -> AlertList, Needs(Read), LeaderRead, get "/v1/alerts" {}

    /// List alerts, and refuse a caller who may not read the alert file instead of omitting the file
    ExportAlerts -> AlertList, Needs(Operator), LeaderRead {}

    /// Replace the alert configuration
    PutAlerts -> WriteResult, Needs(Operator), LeaderWrite, post "/v1/alerts" {
        body + request_id {
            /// The text of alerts.yml.
            file: String,
            /// Secret values by channel and key, such as `oncall.token`. Secrets that are not listed keep their
            /// values.
            #[serde(default)] secrets: BTreeMap<String, String>,
            /// Rejects the write unless the current configuration has this version.
            expected_version: Option<u64>,
        }
    }

    /// Acknowledge an alert
    AcknowledgeAlert -> WriteResult, Needs(Mute), LeaderWrite, post "/v1/alerts/{id}/acknowledge" {
        path { id: u64 }
        body + request_id {}
    }

    /// Send a test notification to a channel
    TestChannel -> WriteResult, Needs(Operator), LeaderWrite, post "/v1/channels/{name}/test" {
        path { name: String }
        body + request_id {}
    }

    /// Mute or unmute alerts
    MuteAlerts -> WriteResult, Needs(Mute), LeaderWrite, post "/v1/mutes" {
        body + request_id {
            /// A job, a node, or `*` for all alerts. `node NAME` selects a node even if a job has the same name.
            target: String,
            /// The job's namespace. Defaults to the token's namespace, or else `default`.
            #[serde(default)] namespace: String,
            /// The duration of the mute, such as `2h`. If omitted, the mute is removed.
            #[serde(rename = "for")] duration: Option<String>,
        }
    }

    /// List the chats in which a Telegram bot received messages, without storing any field of the request
    ListChats -> ChatList, Needs(Operator), LeaderRead {
        body {
            token: String,
            /// Defaults to the official Telegram API.
            #[serde(default)] api_url: String,
            #[serde(default)] proxy: String,
        }
    }
}
