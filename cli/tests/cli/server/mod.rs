//! A gRPC server that returns scripted responses and records the requests.

mod calls;
mod script;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use proto::error::Error;
use proto::view::JobStatus;
use proto::wire::v1;
use proto::wire::v1::control_server::ControlServer;
use serde::Serialize;
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Response, Status};
use tower::{ServiceExt as _, service_fn};

pub use self::script::{Recorded, Script, StreamEnd, WriteFault, written};

pub const TOKEN: &str = "0123456789abcdef";

/// A running scripted server. Stops when dropped.
pub struct Server {
    address: SocketAddr,
    script: Arc<Mutex<Script>>,
    stop: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Server {
    pub fn start(script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("non-blocking");
        let address = listener.local_addr().expect("an address");
        let script = Arc::new(Mutex::new(script));
        let stop = CancellationToken::new();
        let fake = Fake { script: Arc::clone(&script), stop: stop.clone() };
        let token = stop.clone();
        let thread = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
                let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
                let service = service_fn(move |request| fake.clone().route(request));
                let serving = tonic::transport::Server::builder().serve_with_incoming(service, incoming);
                tokio::select! {
                    served = serving => served.expect("the server runs"),
                    () = token.cancelled() => {}
                }
            });
            // Dropping the runtime closes all connections at once, as a killed process does.
        });
        Self { address, script, stop, thread: Some(thread) }
    }

    /// Starts a server with one job, whose status requests return `statuses` in order.
    pub fn with_job(statuses: Vec<JobStatus>) -> Self {
        let name = statuses[0].summary.name.clone();
        let statuses = BTreeMap::from([(name, statuses.into())]);
        Self::start(Script { statuses, ..Script::default() })
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().expect("the lock is not poisoned")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Returns an address on which nothing listens.
pub fn dead_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    format!("http://{}", listener.local_addr().expect("an address"))
}

#[derive(Clone)]
struct Fake {
    script: Arc<Mutex<Script>>,
    stop: CancellationToken,
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Fake {
    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().expect("the lock is not poisoned")
    }

    /// Checks the token, and passes the request to the generated service or to [`Self::answer`].
    async fn route(self, request: http::Request<Body>) -> Result<http::Response<Body>, !> {
        let given = request.headers().get("authorization").and_then(|value| value.to_str().ok());
        if given != Some(&format!("Bearer {TOKEN}")) {
            return Ok(Status::from(Error::forbidden("unknown token")).into_http());
        }
        let method = request.uri().path().rsplit('/').next().expect("a method").to_owned();
        if ["Events", "Logs", "ListAudit", "Exec", "GetSnapshot", "RestoreSnapshot"].contains(&&*method) {
            return ControlServer::new(self).oneshot(request).await;
        }
        let answer = service_fn(move |request| {
            let (fake, method) = (self.clone(), method.clone());
            async move { fake.answer(&method, request).await.map(Response::new) }
        });
        Ok(proto::api::grpc::serve(answer, request).await)
    }

    async fn inject_fault(&self) -> Result<(), Status> {
        let fault = self.script().faults.pop_front();
        match fault {
            None | Some(WriteFault::None) => Ok(()),
            Some(WriteFault::Reject(error)) => Err(error.into()),
            Some(WriteFault::Crash) => {
                self.stop.cancel();
                std::future::pending().await
            }
        }
    }
}

fn document(view: &impl Serialize) -> v1::Document {
    v1::Document { json: serde_json::to_vec(view).expect("serializes").into() }
}

fn response_stream<T: Send + 'static>(items: Vec<T>, end: StreamEnd) -> ResponseStream<T> {
    use futures::StreamExt;
    let items = futures::stream::iter(items.into_iter().map(Ok));
    match end {
        StreamEnd::Done => Box::pin(items),
        StreamEnd::Break => {
            let broken = Error::unavailable("the server is shutting down");
            Box::pin(items.chain(futures::stream::iter([Err(broken.into())])))
        }
        StreamEnd::KeepOpen => Box::pin(items.chain(futures::stream::pending())),
    }
}
