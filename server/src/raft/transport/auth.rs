//! Restricts a gRPC service to members with a given role.

use pki::Role;
use pki::tls::Peer;
use tonic::{Request, Status};

/// Returns an interceptor that accepts only callers whose client certificate has `role`. It ignores tokens, and rejects
/// every request without TLS.
pub fn require_role(
    role: Role,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone + Send + Sync + 'static {
    move |request| match request.extensions().get::<Peer>() {
        Some(peer) if peer.has_role(role) => Ok(request),
        Some(Peer { identity: Some(identity), .. }) => {
            Err(Status::permission_denied(format!("only a {role} may call this, not {}", identity.member)))
        }
        _ => Err(Status::permission_denied(format!(
            "only a {role} of this cluster may call this, and no certificate was presented; enroll with the cluster key file"
        ))),
    }
}
