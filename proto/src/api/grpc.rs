//! Operations over gRPC. The request and the response of each method are JSON in a [`Document`].

use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as HttpBody, Bytes, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::Operation;
use crate::error::Error;
use crate::ids::{RequestId, random_request_id};
use crate::wire::MESSAGE_BYTES;
use crate::wire::v1::Document;

/// The prefix of every gRPC path.
pub const PATH_PREFIX: &str = "/minijob.v1.";
/// The header that carries the request ID, as 32 hexadecimal digits.
pub const REQUEST_ID: &str = "minijob-request-id";

/// Encodes a request or a response.
///
/// # Errors
/// `internal` if the value has no JSON form.
pub fn encode(value: &impl Serialize) -> Result<Document, Error> {
    let json = serde_json::to_vec(value).map_err(|error| Error::internal(error.to_string()))?;
    Ok(Document { json: json.into() })
}

/// Decodes a request.
///
/// # Errors
/// `invalid` if a field is unknown, missing or malformed.
pub fn decode<T: DeserializeOwned>(request: &Document) -> Result<T, Error> {
    serde_json::from_slice(&request.json).map_err(|error| Error::invalid(format!("invalid request: {error}")))
}

/// An encoded request with a new request ID. If it is sent several times, the servers apply it once.
///
/// It is not generic, so that all operations share the code that sends and retries a request.
pub struct Prepared {
    rpc: &'static str,
    document: Document,
    id: RequestId,
}

impl Prepared {
    pub fn new<O: Operation>(operation: &O) -> Result<Self, Error> {
        Ok(Self { rpc: O::RPC, document: encode(operation)?, id: random_request_id() })
    }

    /// Sends the request once. The response is the JSON form of [`Operation::Response`].
    ///
    /// # Errors
    /// The server's error, or that of the transport.
    pub async fn send<T>(&self, transport: T) -> Result<Response<Document>, Status>
    where
        T: GrpcService<Body>,
        T::ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
    {
        let path = PathAndQuery::try_from(format!("{PATH_PREFIX}{}", self.rpc));
        let path = path.map_err(|error| Status::internal(error.to_string()))?;
        let mut request = Request::new(self.document.clone());
        let id = self.id.to_string().parse().map_err(|_| Status::internal("invalid request ID"))?;
        request.metadata_mut().insert(REQUEST_ID, id);
        let mut client = tonic::client::Grpc::new(transport)
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        let ready = client.ready().await;
        ready.map_err(|error| Status::unknown(format!("the connection is not ready: {}", error.into())))?;
        client.unary(request, path, ProstCodec::default()).await
    }
}

/// Reads the message of a gRPC request, and answers it with `service`.
pub async fn serve(
    service: impl UnaryService<Document, Response = Document>,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let mut server = tonic::server::Grpc::new(ProstCodec::default())
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES);
    server.unary(service, request).await
}
