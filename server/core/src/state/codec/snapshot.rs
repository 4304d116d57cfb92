//! The snapshot format: a header, length-prefixed records and an end record.
//!
//! The order is fixed, so equal states give equal bytes. The enclosing file provides the checksums.

use std::io::{Read, Write};
use std::sync::Arc;

use prost::Message as _;
use proto::ids::{ClusterEpoch, JobKey, NodeId, RequestId, Revision, ServerId};
use proto::time::Timestamp;
use proto::wire::v1::record::Kind;
use proto::wire::{BadMessage, v1};

use super::members::{
    authority_from_wire, authority_to_wire, revocation_from_wire, revocation_to_wire, token_from_wire,
    token_to_wire,
};
use super::record::{
    alloc_from_wire, alloc_to_wire, event_from_wire, event_to_wire, job_from_wire, job_to_wire,
    node_from_wire, node_to_wire,
};
use super::settings::{settings_from_wire, settings_to_wire};
use super::{RecordError, check_version, decode_outcome, encode_outcome, from_json, require, to_json};
use crate::state::dedup::CachedResult;
use crate::state::{
    Alloc, LeaderEpochRecord, MAX_CLUSTER_VERSION, ReschedulePause, RestorePoint, Staging, State,
};

/// Maximum size of a snapshot record. The largest record holds all retained versions of one job, of at most
/// 192 KiB each.
const SNAPSHOT_RECORD_BYTES: usize = 64 << 20;

/// Writes a snapshot of `state`.
///
/// # Errors
/// Returns any error from the writer.
pub fn write_snapshot(state: &State, to: &mut dyn Write) -> std::io::Result<()> {
    let mut written: u64 = 0;
    let mut put = |kind: Kind| {
        written += 1;
        to.write_all(&v1::Record { kind: Some(kind) }.encode_length_delimited_to_vec())
    };
    put(Kind::Header(header(state)))?;
    for (_, job) in state.jobs.iter() {
        put(Kind::Job(job_to_wire(job)))?;
    }
    for (_, node) in state.nodes.iter() {
        put(Kind::Node(node_to_wire(node)))?;
    }
    for (_, alloc) in state.allocs.iter() {
        put(Kind::Alloc(alloc_to_wire(alloc)))?;
    }
    for event in state.all_events() {
        put(Kind::Event(event_to_wire(event)))?;
    }
    for entry in state.audit.after(0) {
        put(Kind::Audit(super::to_msgpack(&**entry)))?;
    }
    for token in &state.join_tokens {
        put(Kind::JoinToken(super::to_msgpack(&token)))?;
    }
    for agent in &state.enrolled_agents {
        put(Kind::EnrolledAgent(super::to_msgpack(&agent)))?;
    }
    for part in state.alerts.parts() {
        put(Kind::Alerts(v1::AlertPart { json: to_json(&part) }))?;
    }
    if let Some(key) = &state.secrets.key {
        put(Kind::DataKey(super::to_msgpack(key)))?;
    }
    for (id, secret) in &state.secrets.all {
        put(Kind::Secret(super::to_msgpack(&(id, secret.as_ref()))))?;
    }
    for (id, cached) in state.dedup.iter() {
        put(Kind::Request(v1::RequestRecord {
            request_id: id.0.to_be_bytes().to_vec().into(),
            at_ms: cached.at.0,
            body_hash: cached.body_hash,
            result: encode_outcome(&cached.outcome).into(),
        }))?;
    }
    for part in state.staging.iter().flat_map(|staging| staging.chunks().map(move |part| (staging, part))) {
        let (staging, data) = (part.0, part.1.clone());
        put(Kind::Staged(v1::StagedPart { upload: staging.upload(), at_ms: staging.updated_at().0, data }))?;
    }
    let end = Kind::End(v1::End { records: written });
    to.write_all(&v1::Record { kind: Some(end) }.encode_length_delimited_to_vec())
}

fn header(state: &State) -> v1::Header {
    v1::Header {
        cluster_epoch: state.cluster_epoch.map_or(0, |id| id.0),
        previous_cluster_epoch: state.previous_cluster_epoch.map_or(0, |id| id.0),
        revision: state.revision.0,
        next_id: state.next_id,
        now_ms: state.now.0,
        clock_offset_ms: state.clock_offset_ms,
        clock_jumped_ms: state.clock_jumped_at.0,
        moved_back_after_ms: state.moved_back.after.0,
        moved_back_by_ms: state.moved_back.by_ms,
        clock_steps: state.clock_steps.iter().map(super::to_msgpack).collect(),
        cluster_version: state.cluster_version,
        leader_epoch: state.leader_epoch.map_or(0, |leader_epoch| leader_epoch.epoch.0),
        last_plan_seq: state.last_plan_seq,
        leader_server: state.leader_epoch.map_or(0, |leader_epoch| leader_epoch.server.0),
        leader_nonce: state.leader_epoch.map_or(0, |leader_epoch| leader_epoch.boot_nonce),
        settings: Some(settings_to_wire(&state.settings)),
        authority: state.authority.as_deref().map(authority_to_wire),
        revoked: state.revoked.iter().map(revocation_to_wire).collect(),
        reschedule_pause: state.reschedule_pause.as_deref().map(pause_to_wire),
        operator_token: state.operator_token.as_ref().map(token_to_wire),
        tokens: state.tokens.iter().map(|(hash, token)| super::to_msgpack(&(hash, &**token))).collect(),
        raft_cluster_id: state.stable_id.map_or(0, |id| id.0),
        previous_epochs: state.ancestor_epochs.iter().map(|id| id.0).collect(),
        job_uids: state.job_uids.iter().map(job_uid_to_wire).collect(),
        restored_ms: state.restored.map_or(0, |restored| restored.at.0),
        restored_next_id: state.restored.map_or(0, |restored| restored.next_id),
        restored_revision: state.restored.map_or(0, |restored| restored.revision.0),
    }
}

/// Reads a snapshot.
///
/// # Errors
/// Returns [`RecordError`] if reading fails, or if the snapshot is truncated, invalid or from a newer cluster
/// version.
pub fn read_snapshot(from: &mut dyn Read) -> Result<State, RecordError> {
    read_snapshot_up_to(from, MAX_CLUSTER_VERSION)
}

/// Reads a state as a binary would whose maximum cluster version is `supported`.
pub(super) fn read_snapshot_up_to(from: &mut dyn Read, supported: u32) -> Result<State, RecordError> {
    let mut state = State::default();
    let mut records: u64 = 0;
    loop {
        let Some(kind) = next_record(from, records)? else {
            return Err(RecordError::Truncated { records });
        };
        match kind {
            Kind::End(end) if end.records == records && records > 0 => return Ok(state),
            Kind::End(_) => return Err(RecordError::Truncated { records }),
            Kind::Header(header) if records == 0 => read_header(&mut state, header, supported)?,
            _ if records == 0 => return Err(BadMessage { field: "header" }.into()),
            kind => read_row(&mut state, kind)?,
        }
        records += 1;
    }
}

fn next_record(from: &mut dyn Read, records: u64) -> Result<Option<Kind>, RecordError> {
    let mut length: u64 = 0;
    let mut shift = 0;
    loop {
        let mut byte = [0u8];
        if from.read(&mut byte).map_err(RecordError::Io)? == 0 {
            return Ok(None);
        }
        length |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] & 0x80 == 0 {
            break;
        }
        shift += 7;
        if shift > 28 {
            return Err(RecordError::Truncated { records });
        }
    }
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length > SNAPSHOT_RECORD_BYTES {
        return Err(RecordError::Truncated { records });
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes).map_err(|error| match error.kind() {
        std::io::ErrorKind::UnexpectedEof => RecordError::Truncated { records },
        _ => RecordError::Io(error),
    })?;
    Ok(Some(require(v1::Record::decode(bytes.as_slice())?.kind, "record")?))
}

fn read_header(state: &mut State, header: v1::Header, supported: u32) -> Result<(), RecordError> {
    check_version(header.cluster_version, supported)?;
    let cluster_epoch = |id: u64| Some(ClusterEpoch(id)).filter(|id| id.0 != 0);
    state.cluster_epoch = cluster_epoch(header.cluster_epoch);
    state.previous_cluster_epoch = cluster_epoch(header.previous_cluster_epoch);
    state.stable_id = Some(ClusterEpoch(header.raft_cluster_id)).filter(|id| id.0 != 0);
    state.ancestor_epochs = header.previous_epochs.into_iter().map(ClusterEpoch).collect();
    state.restored = (header.restored_revision != 0).then_some(RestorePoint {
        at: Timestamp(header.restored_ms),
        next_id: header.restored_next_id,
        revision: Revision(header.restored_revision),
    });
    state.revision = Revision(header.revision);
    state.next_id = header.next_id;
    state.now = Timestamp(header.now_ms);
    state.clock_offset_ms = header.clock_offset_ms;
    state.clock_jumped_at = Timestamp(header.clock_jumped_ms);
    state.moved_back.after = Timestamp(header.moved_back_after_ms);
    state.moved_back.by_ms = header.moved_back_by_ms;
    let steps = header.clock_steps.iter().map(|step| super::from_msgpack(step, "clock_steps"));
    state.clock_steps = steps.collect::<Result<_, _>>()?;
    state.cluster_version = header.cluster_version;
    state.leader_epoch = (header.leader_epoch != 0).then_some(LeaderEpochRecord {
        epoch: Revision(header.leader_epoch),
        server: ServerId(header.leader_server),
        boot_nonce: header.leader_nonce,
    });
    state.last_plan_seq = header.last_plan_seq;
    for v1::JobUid { namespace, name, uid } in header.job_uids {
        require(state.job_uids.insert(&JobKey { namespace, name }, uid).then_some(()), "job_uids")?;
    }
    state.settings = settings_from_wire(&require(header.settings, "settings")?);
    state.authority = header.authority.map(|authority| Arc::new(authority_from_wire(authority)));
    state.revoked = header.revoked.into_iter().map(revocation_from_wire).collect();
    state.reschedule_pause = header.reschedule_pause.map(|pause| Arc::new(pause_from_wire(pause)));
    state.operator_token = header.operator_token.as_ref().map(token_from_wire).transpose()?;
    for token in &header.tokens {
        let (hash, token) = super::from_msgpack(token, "tokens")?;
        state.tokens.insert(hash, Arc::new(token));
    }
    Ok(())
}

fn job_uid_to_wire((job, uid): (&JobKey, u32)) -> v1::JobUid {
    v1::JobUid { namespace: job.namespace.clone(), name: job.name.clone(), uid }
}

fn pause_to_wire(pause: &ReschedulePause) -> v1::ReschedulePause {
    let nodes = pause.nodes.iter().map(|node| node.0).collect();
    v1::ReschedulePause { since_ms: pause.since.0, total_nodes: pause.total_nodes as u32, nodes }
}

fn pause_from_wire(pause: v1::ReschedulePause) -> ReschedulePause {
    let nodes = pause.nodes.into_iter().map(NodeId).collect();
    ReschedulePause { since: Timestamp(pause.since_ms), total_nodes: pause.total_nodes as usize, nodes }
}

fn read_row(state: &mut State, kind: Kind) -> Result<(), RecordError> {
    match kind {
        Kind::Job(job) => {
            let record = job_from_wire(job)?;
            state.dependents.replace(None, Some(&record.current().job));
            let key = record.key.as_ref().clone();
            state
                .due_schedules
                .extend(record.runs.cursor.and_then(|it| it.due()).map(|due| (due, key.clone())));
            state.jobs.insert(record);
            state.sync_job_indexes(&key);
        }
        Kind::Node(node) => {
            let record = node_from_wire(node)?;
            state.nodes.insert(record.identity.id, record);
        }
        Kind::Alloc(alloc) => link_alloc(state, alloc_from_wire(alloc)?)?,
        Kind::Event(event) => {
            // Load events without a limit, so that the state matches that of a server that replayed the log.
            state.store_event(Arc::new(event_from_wire(event)?), usize::MAX);
        }
        Kind::JoinToken(token) => {
            let (id, token) = super::from_msgpack(&token, "join_token")?;
            state.join_tokens.insert(id, token);
        }
        Kind::EnrolledAgent(agent) => {
            let (id, agent) = super::from_msgpack(&agent, "enrolled_agent")?;
            state.enrolled_agents.insert(id, agent);
        }
        Kind::Alerts(part) => state.alerts.add(from_json(&part.json, "alerts")?),
        Kind::Audit(entry) => state.audit.push(super::from_msgpack(&entry, "audit")?),
        Kind::DataKey(key) => state.secrets.key = Some(super::from_msgpack(&key, "data_key")?),
        Kind::Secret(secret) => {
            let (id, secret) = super::from_msgpack(&secret, "secret")?;
            state.secrets.all.insert(id, Arc::new(secret));
        }
        Kind::Request(request) => {
            let id = require(request.request_id.as_ref().try_into().ok(), "request_id")?;
            let cached = CachedResult {
                at: Timestamp(request.at_ms),
                body_hash: request.body_hash,
                outcome: decode_outcome(&request.result)?,
            };
            state.dedup.insert(RequestId(u128::from_be_bytes(id)), cached);
        }
        Kind::Staged(part) => {
            let (upload, at) = (part.upload, Timestamp(part.at_ms));
            state.staging.get_or_insert_with(|| Staging::new(upload, at)).push(part.data);
        }
        Kind::Header(_) | Kind::End(_) => return Err(BadMessage { field: "header" }.into()),
    }
    Ok(())
}

/// Inserts an allocation and rebuilds the derived data: the job and node indexes, the node's usage, and the
/// stabilizing index.
fn link_alloc(state: &mut State, mut alloc: Alloc) -> Result<(), RecordError> {
    let record = require(state.jobs.get_mut(alloc.job.as_ref()), "alloc.job")?;
    alloc.job = record.key.clone();
    let list = if alloc.is_terminal() { &mut record.terminal } else { &mut record.live };
    list.insert(alloc.id);
    record.sync_slot(&alloc);
    let mut node = require(state.nodes.get_mut(&alloc.node), "alloc.node")?;
    node.allocs.insert(alloc.id);
    if alloc.holds_resources {
        node.alloc_count += 1;
        node.used = node.used.plus(alloc.resources);
        alloc.ports.iter().for_each(|(_, port)| node.ports.insert(*port));
    }
    drop(node);
    if let Some(since) = alloc.passing_since.filter(|_| !alloc.healthy && !alloc.is_terminal()) {
        state.stabilizing.insert((since, alloc.id));
    }
    state.allocs.insert(alloc.id, alloc);
    Ok(())
}
