//! A gRPC client of the `Control` service.

use proto::api::grpc::{Prepared, decode};
use proto::api::jobs::{PutJob, StopJob};
use proto::api::{EncodedJob, Operation};
use proto::model::Job;
use proto::wire::v1::control_client::ControlClient;
use tonic::metadata::AsciiMetadataKey;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Sends operations over one connection, with a fixed set of headers.
#[derive(Clone)]
pub(crate) struct Client {
    channel: Channel,
    headers: Headers,
}

#[derive(Clone, Default)]
pub(crate) struct Headers(Vec<(AsciiMetadataKey, String)>);

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in &self.0 {
            request.metadata_mut().insert(name.clone(), value.parse().expect("a header"));
        }
        Ok(request)
    }
}

impl Client {
    pub(crate) fn new(channel: Channel) -> Self {
        Self { channel, headers: Headers::default() }
    }

    pub(crate) fn with_token(&self, token: &str) -> Self {
        self.with_header("authorization", &format!("Bearer {token}"))
    }

    pub(crate) fn with_header(&self, name: &str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.0.push((name.parse().expect("a header name"), value.to_owned()));
        client
    }

    pub(crate) async fn send<O: Operation>(&self, operation: O) -> Result<O::Response, Status> {
        self.send_prepared::<O>(&Prepared::new(&operation)?).await
    }

    /// Sends a request that keeps its request ID.
    pub(crate) async fn send_prepared<O: Operation>(
        &self,
        request: &Prepared,
    ) -> Result<O::Response, Status> {
        Ok(decode(request.send(self.transport()).await?.get_ref())?)
    }

    pub(crate) fn streams(&self) -> ControlClient<InterceptedService<Channel, Headers>> {
        ControlClient::new(self.transport())
    }

    fn transport(&self) -> InterceptedService<Channel, Headers> {
        InterceptedService::new(self.channel.clone(), self.headers.clone())
    }
}

pub(crate) fn put_request(job: Job) -> PutJob {
    PutJob {
        job: EncodedJob(job),
        expected_version: None,
        message: String::new(),
        images: Default::default(),
        namespaces: Default::default(),
    }
}

pub(crate) fn stop_request(name: &str) -> StopJob {
    StopJob { name: name.to_owned(), namespace: String::new(), purge: false }
}
