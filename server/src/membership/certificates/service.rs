//! The gRPC service that issues and renews member certificates.

use pki::ca::CERTIFICATE_VALIDITY;
use pki::enroll::{EnrollRequest, Grant};
use pki::tls::Peer;
use pki::{CertificateInfo, JoinToken, Member, Role};
use proto::error::Error;
use proto::ids::{NodeId, RequestId};
use proto::time::now;
use proto::wire::v1;
use server_core::state::{self, AgentCredential, Certification, EnrollmentChange, State};
use tonic::{Request, Response, Status};

use super::{Certificates, Error as CertificateError};
use crate::cluster::{Actor, Cluster};
use crate::errors::reject_as_error;

pub struct Service {
    pub(super) certificates: Certificates,
    pub(super) cluster: Cluster,
}

impl Service {
    /// Issues an agent's certificate and records it in the state. Only the leader can do this.
    async fn certify(
        &self,
        actor: Actor,
        member: &Member,
        request: &[u8],
        credential: AgentCredential,
    ) -> Result<Response<v1::RenewResponse>, Error> {
        self.cluster.confirm_leadership().await?;
        let state = self.cluster.snapshot();
        let trust = state
            .credentials
            .authority
            .as_ref()
            .ok_or_else(|| to_api_error(CertificateError::NotReady))?
            .trust
            .clone();
        let ca = self.certificates.authority(&state).map_err(to_api_error)?;
        let certificate = ca.issue(request, member, &[], now());
        let certificate = certificate.map_err(|error| Error::invalid(error.to_string()))?;
        let key = read(&certificate)?.key;
        let is_renewal = matches!(credential, AgentCredential::Certificate { is_expired: false, .. });
        let request = Certification { node: NodeId(member.id), name: member.name.clone(), key, credential };
        self.check_agent(&state, member, &request)?;
        let kind = state::Kind::Enrollment(EnrollmentChange::Certify(request));
        // A renewal is routine work: it needs no audit entry, and must work while the disk is nearly full.
        reject_as_error(match is_renewal {
            true => self.cluster.propose_for(&actor, kind).await?,
            false => self.cluster.write(actor, RequestId::default(), kind).await?,
        })?;
        tracing::info!(%member, "issued a certificate");
        Ok(Response::new(v1::RenewResponse { certificate: certificate.into(), trust }))
    }

    fn check_agent(&self, state: &State, member: &Member, request: &Certification) -> Result<(), Error> {
        if let Some(rejection) = state.reject_certification(request, self.cluster.now()) {
            return Err(rejection.into());
        }
        // Servers and agents share the IDs of the revocation list.
        if self.cluster.raft().members().iter().any(|status| status.member.id == member.id) {
            return Err(Error::forbidden(format!("the ID of {member} belongs to a server")));
        }
        self.check_unambiguous(state, member)?;
        let is_expired = matches!(request.credential, AgentCredential::Certificate { is_expired: true, .. });
        if is_expired && !was_recently_connected(state, member) {
            return Err(Error::forbidden("the node is not registered, or has been down for too long"));
        }
        self.check_not_revoked(member)
    }

    fn check_unambiguous(&self, state: &State, member: &Member) -> Result<(), Error> {
        let servers = self.cluster.raft().members();
        let servers: Vec<_> = servers.iter().map(|it| (it.member.id, it.member.name.as_str())).collect();
        state.reject_ambiguous_member(member.id, &member.name, &servers).map_or(Ok(()), |it| Err(it.into()))
    }

    /// Rejects a revoked member. A new certificate would be revoked too.
    fn check_not_revoked(&self, member: &Member) -> Result<(), Error> {
        if self.certificates.credentials().is_revoked(member.id) {
            let hint = "to undo the revocation, run `minijob operator member reinstate` with its name or id";
            return Err(Error::forbidden(format!("{member} is revoked")).hint(hint));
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
        let (binding, actor) = (peer(&request)?.binding, actor_of(&request, "cluster key".to_owned()));
        let enrollment = parse_request(request.into_inner())?;
        let secrets = self.certificates.shared.keys.enroll_secrets();
        let secret = enrollment.check(&secrets, &binding);
        let secret = secret.map_err(|error| Error::forbidden(error.to_string()))?;
        self.check_not_revoked(&enrollment.member)?;
        let state = self.cluster.snapshot();
        self.check_unambiguous(&state, &enrollment.member)?;
        let ca = self.certificates.authority(&state).map_err(to_api_error)?;
        let granted = match state.credentials.authority.as_deref() {
            Some(authority) => authority.clone(),
            None => self.certificates.sealed(&ca).map_err(to_api_error)?,
        };
        let certificate = ca.issue(&enrollment.request, &enrollment.member, &enrollment.hosts, now());
        let certificate = certificate.map_err(|error| Error::invalid(error.to_string()))?;
        tracing::info!(member = %enrollment.member, "enrolled");
        // There may be no leader yet.
        self.cluster.audit_later(actor.entry("server enroll", &enrollment.member.name));
        let Grant { certificate, trust, proof } =
            enrollment.grant(secret, &binding, certificate, granted.trust);
        Ok(Response::new(v1::EnrollResponse {
            certificate: certificate.into(),
            trust,
            proof: proof.to_vec().into(),
            authority: granted.sealed.into(),
        }))
    }

    async fn get_ca(&self, _: Request<v1::GetCaRequest>) -> Result<Response<v1::GetCaResponse>, Status> {
        let authority = self.cluster.snapshot().credentials.authority.clone();
        let authority = authority.ok_or_else(|| to_api_error(CertificateError::NotReady))?;
        Ok(Response::new(v1::GetCaResponse { trust: authority.trust.clone() }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinAgentRequest>,
    ) -> Result<Response<v1::RenewResponse>, Status> {
        peer(&request)?;
        let join = request.get_ref();
        let token = join.token.parse::<JoinToken>();
        let token = token.map_err(|error| Error::forbidden(error.to_string()))?;
        let (id, hash) = (token.id(), token.hash());
        let of_servers = self.certificates.server_join_tokens(&self.cluster.snapshot());
        let (name, credential) = match of_servers.iter().any(|known| known.hash() == hash) {
            true => ("join token of the servers".to_owned(), AgentCredential::ServerToken),
            false => (format!("join token {id}"), AgentCredential::JoinToken { id, hash }),
        };
        let member = Member { role: Role::Agent, name: join.name.clone(), id: join.id };
        Ok(self.certify(actor_of(&request, name), &member, &join.request, credential).await?)
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewResponse>, Status> {
        let CertificateInfo { member, expires_at, .. } = agent(&request)?;
        let actor = actor_of(&request, member.to_string());
        let credential = AgentCredential::Certificate { expiry: expires_at.0, is_expired: false };
        Ok(self.certify(actor, member, &request.get_ref().request, credential).await?)
    }

    async fn renew_expired(
        &self,
        request: Request<v1::RenewExpiredRequest>,
    ) -> Result<Response<v1::RenewResponse>, Status> {
        peer(&request)?;
        let renewal = request.get_ref();
        let member = self.certificates.credentials().member_ignoring_expiry(&renewal.certificate);
        let member = member
            .ok_or_else(|| Error::forbidden("the certificate is revoked or belongs to another cluster"))?;
        let actor = actor_of(&request, "expired certificate".to_owned());
        let expiry = read(&renewal.certificate)?.expires_at.0;
        let credential = AgentCredential::Certificate { expiry, is_expired: true };
        Ok(self.certify(actor, &member, &renewal.request, credential).await?)
    }

    async fn get_own_node(
        &self,
        request: Request<v1::GetOwnNodeRequest>,
    ) -> Result<Response<v1::GetOwnNodeResponse>, Status> {
        let (member, state) = (&agent(&request)?.member, self.cluster.snapshot());
        if let Some(rejection) = state.reject_ended_enrollment(NodeId(member.id), &member.name) {
            return Err(Error::from(rejection).into());
        }
        let node = state.nodes.get(&NodeId(member.id)).filter(|node| node.identity.name == member.name);
        Ok(Response::new(v1::GetOwnNodeResponse { is_up: node.is_some_and(|node| node.is_up()) }))
    }
}

fn actor_of<T>(request: &Request<T>, name: String) -> Actor {
    Actor::new(name, request.remote_addr().map(|addr| addr.ip().to_canonical()))
}

fn read(certificate: &[u8]) -> Result<CertificateInfo, Error> {
    pki::certificate::read(certificate).map_err(|error| Error::invalid(error.to_string()))
}

/// Returns the client's certificate, which must be that of an agent.
fn agent<T>(request: &Request<T>) -> Result<&CertificateInfo, Error> {
    let identity = peer(request)?.identity.as_ref().filter(|it| it.member.role == Role::Agent);
    identity.ok_or_else(|| Error::forbidden("this request requires the certificate of an agent"))
}

/// Returns whether a member is an agent whose certificate could still be valid if all clocks had been right.
fn was_recently_connected(state: &State, member: &Member) -> bool {
    let node = state.nodes.get(&NodeId(member.id)).filter(|_| member.role == Role::Agent);
    node.is_some_and(|node| node.is_up() || state.age_of(node.since, state.now) < CERTIFICATE_VALIDITY)
}

fn peer<T>(request: &Request<T>) -> Result<&Peer, Error> {
    let peer = request.extensions().get::<Peer>();
    peer.ok_or_else(|| Error::refused("certificate requests require TLS"))
}

fn parse_request(message: v1::EnrollRequest) -> Result<EnrollRequest, Error> {
    let reason = "invalid enrollment request; check that both sides run the same minijob version";
    Ok(EnrollRequest {
        member: Member { role: Role::Server, name: message.name, id: message.id },
        hosts: message.hosts,
        request: message.request.to_vec(),
        proof: message.proof.as_ref().try_into().map_err(|_| Error::invalid(reason))?,
    })
}

/// Converts a local failure to `unavailable`, so that the member tries another server.
fn to_api_error(error: CertificateError) -> Error {
    let is_early = matches!(error, CertificateError::NotReady);
    let message = error.to_string();
    if !is_early {
        tracing::error!(error = message, "this server cannot enroll members");
    }
    Error::unavailable(message)
}
