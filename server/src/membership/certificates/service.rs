//! The gRPC service that issues and renews member certificates.

use pki::ca::CERTIFICATE_VALIDITY;
use pki::certificate::have_same_key;
use pki::enroll::{EnrollRequest, Grant};
use pki::tls::Peer;
use pki::{Member, Role};
use proto::error::{Error, Kind};
use proto::ids::NodeId;
use proto::model::Liveness;
use proto::time::now;
use proto::wire::v1;
use server_core::state::State;
use tonic::{Request, Response, Status};

use super::{Certificates, Error as CertificateError};
use crate::cluster::Cluster;

pub struct Service {
    certificates: Certificates,
    cluster: Cluster,
}

impl Service {
    pub(super) fn new(certificates: Certificates, cluster: Cluster) -> Self {
        Self { certificates, cluster }
    }

    fn reissue(&self, request: &[u8], member: &Member) -> Result<v1::RenewResponse, Error> {
        self.check_not_revoked(member)?;
        let state = self.cluster.snapshot();
        let ca = self.certificates.authority(&state).map_err(to_api_error)?;
        let certificate = ca.issue(request, member, &[], now());
        let certificate = certificate.map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        let trust = self.certificates.authority_for_grant(&state, &ca).map_err(to_api_error)?.trust;
        Ok(v1::RenewResponse { certificate: certificate.into(), trust })
    }

    /// Rejects a revoked member. A new certificate would be revoked too.
    fn check_not_revoked(&self, member: &Member) -> Result<(), Error> {
        if self.certificates.credentials().is_revoked(member.id) {
            let error = Error::new(Kind::Forbidden, format!("{member} is revoked"));
            return Err(error.hint(
                "to undo the revocation, run `minijob operator member reinstate` with its name or id",
            ));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl v1::enrollment_server::Enrollment for Service {
    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollResponse>, Status> {
        let binding = peer(&request)?.binding;
        let enrollment = parse_request(request.into_inner())?;
        let secrets = self.certificates.shared.keys.enroll_secrets();
        let secret = enrollment.check(&secrets, &binding);
        let secret = secret.map_err(|error| Error::new(Kind::Forbidden, error.to_string()))?;
        self.check_not_revoked(&enrollment.member)?;
        let state = self.cluster.snapshot();
        let ca = self.certificates.authority(&state).map_err(to_api_error)?;
        let granted = self.certificates.authority_for_grant(&state, &ca).map_err(to_api_error)?;
        let certificate = ca.issue(&enrollment.request, &enrollment.member, &enrollment.hosts, now());
        let certificate = certificate.map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        tracing::info!(member = %enrollment.member, "enrolled");
        let Grant { certificate, trust, proof } =
            enrollment.grant(secret, &binding, certificate, granted.trust);
        let authority = if enrollment.member.role == Role::Server { granted.sealed } else { Vec::new() };
        Ok(Response::new(v1::EnrollResponse {
            certificate: certificate.into(),
            trust,
            proof: proof.to_vec().into(),
            authority: authority.into(),
        }))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewResponse>, Status> {
        let member = peer(&request)?.identity.as_ref().map(|identity| identity.member.clone());
        let member = member.ok_or_else(|| {
            Error::new(Kind::Forbidden, "renewing a certificate requires a valid member certificate")
        })?;
        let renewed = self.reissue(&request.get_ref().request, &member)?;
        tracing::info!(%member, "renewed a member certificate");
        Ok(Response::new(renewed))
    }

    async fn renew_expired(
        &self,
        request: Request<v1::RenewExpiredRequest>,
    ) -> Result<Response<v1::RenewResponse>, Status> {
        peer(&request)?;
        let v1::RenewExpiredRequest { request, certificate } = request.into_inner();
        let refused = |reason: &str| Error::new(Kind::Forbidden, reason);
        let member = self.certificates.credentials().member_ignoring_expiry(&certificate);
        let member =
            member.ok_or_else(|| refused("the certificate is revoked or belongs to another cluster"))?;
        if !was_recently_connected(&self.cluster.snapshot(), &member) {
            return Err(refused("the node is not registered, or has been down for too long").into());
        }
        let renewed = self.reissue(&request, &member)?;
        // A certificate is public, so it may only be exchanged for one that needs the same private key.
        if !have_same_key(&certificate, &renewed.certificate) {
            return Err(refused("the signing request is not for the key of the certificate").into());
        }
        tracing::warn!(%member, "renewed an expired certificate; the clock of a member is or was wrong");
        Ok(Response::new(renewed))
    }
}

/// Returns whether a member is an agent whose certificate could still be valid if all clocks had been right.
fn was_recently_connected(state: &State, member: &Member) -> bool {
    let node = state.nodes.get(&NodeId(member.id)).filter(|_| member.role == Role::Agent);
    node.is_some_and(|node| {
        node.liveness == Liveness::Up || state.age_of(node.since, state.now) < CERTIFICATE_VALIDITY
    })
}

fn peer<T>(request: &Request<T>) -> Result<&Peer, Error> {
    let peer = request.extensions().get::<Peer>();
    peer.ok_or_else(|| Error::new(Kind::Refused, "certificate requests require TLS"))
}

fn parse_request(message: v1::EnrollRequest) -> Result<EnrollRequest, Error> {
    let bad = || {
        Error::new(
            Kind::Invalid,
            "invalid enrollment request; check that both sides run the same minijob version",
        )
    };
    let role = Role::parse(&message.role).ok_or_else(bad)?;
    Ok(EnrollRequest {
        member: Member { role, name: message.name, id: message.id },
        hosts: message.hosts,
        request: message.request.to_vec(),
        proof: message.proof.as_ref().try_into().map_err(|_| bad())?,
    })
}

/// Converts a local failure to `unavailable`, so that the member tries another server.
fn to_api_error(error: CertificateError) -> Error {
    let is_early = matches!(error, CertificateError::NotReady);
    let message = error.to_string();
    if !is_early {
        tracing::error!(error = message, "this server cannot enroll members");
    }
    Error::new(Kind::Unavailable, message)
}
