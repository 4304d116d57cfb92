//! gRPC health check. Each check opens a new connection.

use proto::wire::health::HealthCheckRequest;
use proto::wire::health::health_check_response::ServingStatus;
use proto::wire::health::health_client::HealthClient;
use tonic::Code;
use tonic::transport::Endpoint;

use super::Address;
use crate::discovery::http::describe_io_error;

/// Queries the gRPC health service. An empty `service` checks the whole server.
///
/// # Errors
/// If the request fails or the status is not `SERVING`.
pub(super) async fn call((host, port): &Address, service: &str) -> Result<(), String> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    let endpoint = Endpoint::from_shared(format!("http://{host}:{port}"));
    let endpoint = endpoint.map_err(|error| format!("invalid address: {error}"))?;
    let channel = endpoint.connect().await.map_err(|error| root_cause(&error))?;
    let request = HealthCheckRequest { service: service.to_owned() };
    match HealthClient::new(channel).check(request).await {
        Ok(response) => match response.into_inner().status() {
            ServingStatus::Serving => Ok(()),
            other => Err(format!("status is {}", other.as_str_name())),
        },
        Err(status) if status.code() == Code::Unimplemented => {
            Err("server does not implement grpc.health.v1.Health".into())
        }
        Err(status) if status.code() == Code::NotFound => Err("unknown service".into()),
        Err(status) => Err(status.message().to_owned()),
    }
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let cause = proto::error::root_cause(error);
    cause.downcast_ref::<std::io::Error>().map_or_else(|| cause.to_string(), describe_io_error)
}
