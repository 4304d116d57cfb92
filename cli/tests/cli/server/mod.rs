//! A server that answers by script and notes what it was asked.

mod calls;
mod script;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use proto::error::{Error, Kind};
use proto::view::JobStatus;
use proto::wire::v1;
use proto::wire::v1::control_server::ControlServer;
use serde::Serialize;
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

pub use self::script::{End, Script, Trouble};

pub const TOKEN: &str = "0123456789abcdef";

/// A running server; it ends with the value.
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
                let service = ControlServer::with_interceptor(fake, authorised);
                let serving =
                    tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming);
                tokio::select! {
                    served = serving => served.expect("it serves"),
                    () = token.cancelled() => {}
                }
            });
            // Dropping the runtime closes all connections at once, as a killed process does.
        });
        Self { address, script, stop, thread: Some(thread) }
    }

    /// Shows one job, through these documents.
    pub fn with_job(statuses: Vec<JobStatus>) -> Self {
        let name = statuses[0].summary.name.clone();
        let statuses = BTreeMap::from([(name, statuses.into())]);
        Self::start(Script { statuses, ..Script::default() })
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().expect("no panic")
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

/// Returns an address where nobody listens.
pub fn dead_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    format!("http://{}", listener.local_addr().expect("an address"))
}

fn authorised(request: Request<()>) -> Result<Request<()>, Status> {
    let given = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
    match given == Some(&format!("Bearer {TOKEN}")) {
        true => Ok(request),
        false => Err(Error::new(Kind::Forbidden, "this token is not known here").into()),
    }
}

struct Fake {
    script: Arc<Mutex<Script>>,
    stop: CancellationToken,
}

type Stream_<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Fake {
    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().expect("no panic")
    }

    fn answer(
        &self,
        method: &'static str,
        asked: &impl std::fmt::Debug,
    ) -> Result<Response<v1::Document>, Status> {
        let mut script = self.script();
        script.asked.push(format!("{method} {asked:?}"));
        match script.documents.get(method) {
            Some(value) => Ok(Response::new(document(value))),
            None => Err(Error::new(Kind::NotFound, format!("nothing for {method}")).into()),
        }
    }

    async fn written(
        &self,
        method: &'static str,
        asked: &impl std::fmt::Debug,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.script().asked.push(format!("{method} {asked:?}"));
        self.suffer().await?;
        let usual = v1::WriteReply { changed: true, version: 2, revision: 11, ..Default::default() };
        Ok(Response::new(self.script().write.clone().unwrap_or(usual)))
    }

    async fn suffer(&self) -> Result<(), Status> {
        let trouble = self.script().trouble.pop_front();
        match trouble {
            None => Ok(()),
            Some(Trouble::Refuse(error)) => Err(error.into()),
            Some(Trouble::Die) => {
                self.stop.cancel();
                std::future::pending().await
            }
        }
    }
}

fn document(view: &impl Serialize) -> v1::Document {
    v1::Document { json: serde_json::to_vec(view).expect("serialises").into() }
}

fn streamed<T: Send + 'static>(items: Vec<T>, end: End) -> Stream_<T> {
    use futures::StreamExt;
    let items = futures::stream::iter(items.into_iter().map(Ok));
    match end {
        End::Done => Box::pin(items),
        End::Break => {
            let broken = Error::new(Kind::Unavailable, "the server ends");
            Box::pin(items.chain(futures::stream::iter([Err(broken.into())])))
        }
        End::Stay => Box::pin(items.chain(futures::stream::pending())),
    }
}
