//! The operations on servers, members, keys and settings.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::view::{
    AuditEntry, DiagnosisList, KeyStatus, MemberList, ServerList, SettingList, SettingView, Version,
    WriteResult,
};

operations! {
    /// Get the server's program and protocol versions
    GetVersion -> Version, Needs(Read), LocalRead, get "/v1/version" {}

    /// List the servers of the cluster
    ListServers -> ServerList, Needs(Read), LocalRead, get "/v1/servers" {}

    /// List the problems of the servers and the nodes, with their fixes
    Diagnose -> DiagnosisList, Needs(Read), LeaderRead, get "/v1/doctor" {}

    /// Remove a server from the cluster
    RemoveServer -> WriteResult, Needs(Admin), LeaderWrite, delete "/v1/servers/{name}" {
        path { name: String }
    }

    /// List cluster members, including revoked ones
    ListMembers -> MemberList, Needs(Admin), LeaderRead, get "/v1/members" {}

    /// Revoke a server or an agent
    RevokeMember -> WriteResult, Needs(Admin), LeaderWrite, post "/v1/members/{name}/revoke" {
        path { name: String }
        body + request_id {}
    }

    /// Reinstate a revoked member
    ReinstateMember -> WriteResult, Needs(Admin), LeaderWrite, post "/v1/members/{name}/reinstate" {
        path { name: String }
        body + request_id {}
    }

    /// Get the fingerprints of the cluster keys of all servers
    GetKeys -> KeyStatus, Needs(Admin), LeaderRead {}

    /// List the cluster settings
    ListSettings -> SettingList, Needs(Read), LeaderRead, get "/v1/settings" {}

    /// Get one cluster setting
    GetSetting -> SettingView, Needs(Read), LeaderRead, get "/v1/settings/{name}" {
        path { name: String }
    }

    /// Change cluster settings
    SetSettings -> WriteResult, Needs(Admin), LeaderWrite, post "/v1/settings" {
        body + request_id {
            /// The new values by name. Settings that are not listed keep their values.
            settings: BTreeMap<String, NewValue>,
        }
    }

    /// Hand the audit entries of a follower to the leader
    AppendAudit -> (), Needs(Peer), LocalWrite {
        body { entries: Vec<AuditEntry> }
    }

    /// Report the one-off tasks that a former leader has started, and that still run
    ReportOneOffs -> (), Needs(Peer), LocalWrite {
        body { entries: Vec<RunningOneOff> }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunningOneOff {
    pub node: NodeId,
    pub namespace: String,
    pub job: String,
}

/// A number, a Boolean, or a string as accepted by `operator settings set`, such as `4s` or `default`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum NewValue {
    Text(String),
    Number(u64),
    Switch(bool),
}

impl From<NewValue> for String {
    fn from(value: NewValue) -> Self {
        match value {
            NewValue::Text(text) => text,
            NewValue::Number(number) => number.to_string(),
            NewValue::Switch(on) => on.to_string(),
        }
    }
}
