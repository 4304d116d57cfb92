//! Records denied requests in the audit log, and copies the audit log to the leader's daemon log.

use std::net::IpAddr;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use http::{Method, Uri};
use pki::Member;
use pki::tls::{AcceptError, Peer};
use proto::api::cluster::AppendAudit;
use proto::api::grpc::{PATH_PREFIX, Prepared};
use proto::view::{AuditEntry, AuditResult};
use server_core::state::Kind;
use tokio::time::{sleep, timeout};

use super::Context;
use super::credential::Credential;
use super::request_log::error_of;
use crate::cluster::{Actor, Cluster};

/// Time between two batches of one server. It limits the Raft writes that denied requests can cause.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// What the audit log needs to know about a request in case it is denied.
pub(super) struct Attempt {
    method: Method,
    uri: Uri,
    source: Option<IpAddr>,
    member: Option<Member>,
    /// The client's credential. It takes precedence, because the connection may be that of a follower.
    pub(super) credential: Option<Credential>,
}

impl Attempt {
    pub(super) fn new(request: &Request, source: Option<IpAddr>) -> Self {
        let identity = request.extensions().get::<Peer>().and_then(|peer| peer.identity.as_ref());
        let member = identity.map(|identity| identity.member.clone());
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            source,
            member,
            credential: None,
        }
    }

    /// Queues an entry if this server has denied the request. A response from the leader has no extensions, so
    /// a forwarded request is recorded only once.
    pub(super) fn record_if_denied(self, cluster: &Cluster, response: &Response) {
        let Some(error) = error_of(response).filter(|error| error.kind.is_denial()) else { return };
        let mut message = error.message;
        let (name, source) = match self.credential {
            Some(credential) => {
                let expired =
                    || Some(cluster.snapshot().credentials.tokens.get(&credential.hash?)?.spec.name.clone());
                let name = credential.caller(cluster).ok().map(|caller| caller.actor).or_else(expired);
                // Anything without the prefix may be a password, which its hash could reveal.
                let unknown = credential.hash.filter(|_| name.is_none() && credential.has_prefix);
                message.extend(unknown.map(|hash| format!(" (hash {})", proto::token::short_hash(&hash))));
                (name, credential.source)
            }
            None => (self.member.map(|member| member.to_string()), self.source),
        };
        let (actor, path) = (Actor::new(name.unwrap_or_default(), source), self.uri.path());
        let entry = match path.strip_prefix(PATH_PREFIX) {
            Some(method) => actor.entry(method, ""),
            None => actor.entry(self.method.as_str(), path),
        };
        cluster.audit_later(AuditEntry { result: AuditResult::Denied, message, ..entry });
    }
}

/// Queues an entry if a TLS handshake has failed because of a wrong cluster key or a revoked certificate.
pub(super) fn record_denied_handshake(cluster: &Cluster, source: IpAddr, error: &AcceptError) {
    let name = match error {
        AcceptError::WrongKey => String::new(),
        AcceptError::Revoked(member) => member.to_string(),
        AcceptError::NotTls | AcceptError::Timeout | AcceptError::Handshake(_) => return,
    };
    let entry = Actor::new(name, Some(source.to_canonical())).entry("connect", "");
    cluster.audit_later(AuditEntry { result: AuditResult::Denied, message: error.to_string(), ..entry });
}

/// Delivers the queued entries and writes the daemon log. Never returns.
pub async fn run_audit(context: Context) {
    tokio::join!(deliver(&context), log(&context.cluster));
}

async fn deliver(context: &Context) {
    loop {
        sleep(BATCH_INTERVAL).await;
        let batch = context.cluster.take_audit_batch();
        if !batch.is_empty() && !matches!(timeout(BATCH_TIMEOUT, send(context, &batch)).await, Ok(Some(()))) {
            // If the batch was committed after all, it is recorded twice.
            batch.into_iter().for_each(|entry| context.cluster.audit_later(entry));
        }
    }
}

async fn send(context: &Context, batch: &[AuditEntry]) -> Option<()> {
    let leadership = context.cluster.leadership().borrow().clone();
    if leadership.is_leader {
        return context.cluster.propose(Kind::Audit(batch.to_vec())).await.ok().map(drop);
    }
    let channel = context.forward.channel_to(&leadership.leader?).ok()?;
    Prepared::new(&AppendAudit { entries: batch.to_vec() }).ok()?.send(channel).await.ok().map(drop)
}

async fn log(cluster: &Cluster) {
    let (mut revisions, leadership) = (cluster.revisions(), cluster.leadership());
    let mut seen = cluster.snapshot().audit.last_id();
    while revisions.changed().await.is_ok() {
        let (state, is_leader) = (cluster.snapshot(), leadership.borrow().is_leader);
        for entry in state.audit.after(seen).take_while(|_| is_leader) {
            let AuditEntry { id, actor, source, action, target: object, message: detail, count, .. } =
                &**entry;
            let result = entry.result.as_str();
            tracing::info!(target: "audit", id, actor, source, action, object, result, detail, count, "audit");
        }
        seen = state.audit.last_id();
    }
}
