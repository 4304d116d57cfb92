//! gRPC health check. Each check opens a new connection.

use proto::wire::health::HealthCheckRequest;
use proto::wire::health::health_check_response::ServingStatus;
use proto::wire::health::health_client::HealthClient;
use tonic::Code;
use tonic::transport::Endpoint;

use super::Address;

/// Asks whether a service is well; an empty name means the whole server.
///
/// # Errors
/// What it answered instead, or why it did not.
pub(super) async fn call((host, port): &Address, service: &str) -> Result<(), String> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    let endpoint = Endpoint::from_shared(format!("http://{host}:{port}"));
    let endpoint = endpoint.map_err(|error| format!("it cannot be asked: {error}"))?;
    let channel = endpoint.connect().await.map_err(|error| deepest(&error))?;
    let request = HealthCheckRequest { service: service.to_owned() };
    match HealthClient::new(channel).check(request).await {
        Ok(answer) => match answer.into_inner().status() {
            ServingStatus::Serving => Ok(()),
            other => Err(format!("it says {}", other.as_str_name())),
        },
        Err(status) if status.code() == Code::Unimplemented => {
            Err("it has no health service (grpc.health.v1.Health)".into())
        }
        Err(status) if status.code() == Code::NotFound => Err("it knows no such service".into()),
        Err(status) => Err(status.message().to_owned()),
    }
}

/// Returns what the kernel said, below what libraries put around it.
fn deepest(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(below) = cause.source() {
        cause = below;
    }
    cause.downcast_ref::<std::io::Error>().map_or_else(|| cause.to_string(), super::said)
}
