//! Minimal ZooKeeper client: one session with ephemeral nodes.
//!
//! Only five request types are needed. The available client libraries add their own async runtime and about
//! three dozen crates.

mod jute;

use std::collections::BTreeSet;
use std::io;

use jute::{Reader, Writer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::discovery::{LIVENESS_TTL, REGISTRY_ANSWER_BYTES, REGISTRY_TIMEOUT, RegistryError};

/// Numbers of requests, as `ZooDefs.OpCode` has them.
mod op {
    pub(super) const CREATE: i32 = 1;
    pub(super) const DELETE: i32 = 2;
    pub(super) const EXISTS: i32 = 3;
    pub(super) const CHILDREN: i32 = 8;
    pub(super) const PING: i32 = 11;
}

/// Answers that are no trouble, as `KeeperException.Code` has them.
mod code {
    pub(super) const NO_NODE: i32 = -101;
    pub(super) const NODE_EXISTS: i32 = -110;
    pub(super) const NOT_EMPTY: i32 = -111;
}

/// The number of a ping, which is no other request's.
const PING: i32 = -2;
/// A node that lives as long as its session.
const EPHEMERAL: i32 = 1;

/// See the module.
pub(super) struct ZooKeeper {
    address: String,
    connection: Option<TcpStream>,
    /// What a new connection goes on with; none yet, or it has run out.
    session: Session,
    /// Of the last request.
    number: i32,
}

/// What the server knows us by.
#[derive(Clone, Debug, Default)]
struct Session {
    id: i64,
    password: Vec<u8>,
}

/// An answer: what it holds, or a code.
type Answer = Result<Vec<u8>, i32>;

impl ZooKeeper {
    pub(super) fn at(address: String) -> Self {
        Self { address, connection: None, session: Session::default(), number: 0 }
    }

    /// Asks another server of the same ensemble from now on; the session goes on there.
    pub(super) fn move_to(&mut self, address: String) {
        (self.address, self.connection) = (address, None);
    }

    /// Makes sure that there is a session for nodes to hang on.
    pub(super) async fn hold(&mut self) -> Result<(), RegistryError> {
        if self.connection.is_some() {
            return self.renew().await;
        }
        let had_one = self.session.id != 0;
        self.connect().await?;
        if self.connection.is_none() && had_one {
            // It has run out, and its nodes are gone.
            self.connect().await?;
        }
        match self.connection {
            Some(_) => Ok(()),
            None => Err(RegistryError::Away("it gives no session".into())),
        }
    }

    /// Connects with the session that there was; without a connection afterwards that one is over.
    async fn connect(&mut self) -> Result<(), RegistryError> {
        let Session { id, password } = std::mem::take(&mut self.session);
        let password = if password.is_empty() { vec![0; 16] } else { password };
        let mut hello = Writer::default();
        // The version of the protocol, the last change that we have seen, how long a session lives in silence.
        hello.int(0).long(0).int(LIVENESS_TTL.as_millis() as i32).long(id).bytes(&password).bool(false);
        let opened = async {
            let mut stream = TcpStream::connect(&self.address).await?;
            stream.set_nodelay(true)?;
            send(&mut stream, hello).await?;
            let answer = receive(&mut stream).await?;
            Ok::<_, io::Error>((stream, answer))
        };
        let (stream, answer) = within(opened).await?;
        let mut answer = Reader::of(&answer);
        let (_version, lives) = (answer.int()?, answer.int()?);
        if lives > 0 {
            self.session = Session { id: answer.long()?, password: answer.bytes()?.to_vec() };
            self.connection = Some(stream);
        }
        Ok(())
    }

    /// Returns which nodes two levels below `root` are ours.
    pub(super) async fn held(&mut self, root: &str) -> Result<BTreeSet<String>, RegistryError> {
        let mut found = BTreeSet::new();
        for service in self.children(root).await? {
            let service = format!("{root}/{service}");
            for node in self.children(&service).await? {
                let path = format!("{service}/{node}");
                // Of a former agent's session it goes soon.
                if self.owner(&path).await? == Some(self.session.id) {
                    found.insert(path);
                }
            }
        }
        Ok(found)
    }

    async fn children(&mut self, path: &str) -> Result<Vec<String>, RegistryError> {
        match self.ask(op::CHILDREN, Writer::default().text(path).bool(false)).await? {
            Ok(answer) => Reader::of(&answer).texts(),
            Err(code::NO_NODE) => Ok(Vec::new()),
            Err(code) => Err(refused("list", path, code)),
        }
    }

    /// Returns whose session a node goes with; 0: nobody's. None: there is no such node.
    async fn owner(&mut self, path: &str) -> Result<Option<i64>, RegistryError> {
        match self.ask(op::EXISTS, Writer::default().text(path).bool(false)).await? {
            Ok(answer) => {
                let mut stat = Reader::of(&answer);
                // When it was made and changed, four times, and how often, three times.
                (0..4).try_for_each(|_| stat.long().map(drop))?;
                (0..3).try_for_each(|_| stat.int().map(drop))?;
                stat.long().map(Some)
            }
            Err(code::NO_NODE) => Ok(None),
            Err(code) => Err(refused("look at", path, code)),
        }
    }

    /// Puts a node in that goes with this session.
    pub(super) async fn put(&mut self, path: &str, value: &str) -> Result<(), RegistryError> {
        for (at, _) in path.match_indices('/').skip(1) {
            self.create(&path[..at], "", 0).await?;
        }
        if self.create(path, value, EPHEMERAL).await? {
            return Ok(());
        }
        // Another session's, such as that of the agent before us: it would go with that.
        self.remove(path).await?;
        match self.create(path, value, EPHEMERAL).await? {
            true => Ok(()),
            false => {
                Err(RegistryError::Refused(format!("{path} is put in by somebody else again and again")))
            }
        }
    }

    /// Returns whether there was none.
    async fn create(&mut self, path: &str, value: &str, flags: i32) -> Result<bool, RegistryError> {
        let mut request = Writer::default();
        // Anybody may do anything with it, as Registrator has it.
        request.text(path).bytes(value.as_bytes()).int(1).int(31).text("world").text("anyone").int(flags);
        match self.ask(op::CREATE, &mut request).await? {
            Ok(_) => Ok(true),
            Err(code::NODE_EXISTS) => Ok(false),
            Err(code) => Err(refused("make", path, code)),
        }
    }

    /// Takes a node out, and the one above it where that is empty then.
    pub(super) async fn delete(&mut self, path: &str) -> Result<(), RegistryError> {
        self.remove(path).await?;
        match path.rsplit_once('/') {
            Some((above, _)) if !above.is_empty() => self.remove(above).await,
            _ => Ok(()),
        }
    }

    async fn remove(&mut self, path: &str) -> Result<(), RegistryError> {
        // Whatever its version is.
        match self.ask(op::DELETE, Writer::default().text(path).int(-1)).await? {
            Ok(_) | Err(code::NO_NODE | code::NOT_EMPTY) => Ok(()),
            Err(code) => Err(refused("remove", path, code)),
        }
    }

    /// Shows that we live.
    pub(super) async fn renew(&mut self) -> Result<(), RegistryError> {
        self.ask(op::PING, &mut Writer::default()).await.map(drop)
    }

    async fn ask(&mut self, kind: i32, request: &mut Writer) -> Result<Answer, RegistryError> {
        let Some(mut stream) = self.connection.take() else {
            return Err(RegistryError::Away("there is no session".into()));
        };
        self.number = self.number.wrapping_add(1).max(1);
        let number = if kind == op::PING { PING } else { self.number };
        let mut whole = Writer::default();
        whole.int(number).int(kind).raw(request);
        let asked = async {
            send(&mut stream, whole).await?;
            loop {
                let answer = receive(&mut stream).await?;
                let mut header = Reader::of(&answer);
                let header = (|| Ok::<_, RegistryError>((header.int()?, header.long()?, header.int()?)))();
                let (of, _, code) = header.map_err(|trouble| io::Error::other(trouble.to_string()))?;
                // Another one is a notice that nobody asked for.
                if of == number {
                    return Ok((code, answer[HEADER..].to_vec()));
                }
            }
        };
        let (code, answer) = within(asked).await?;
        self.connection = Some(stream);
        Ok(if code == 0 { Ok(answer) } else { Err(code) })
    }
}

/// Bytes before what an answer holds: its number, the last change, its code.
const HEADER: usize = 16;

async fn within<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, RegistryError> {
    match timeout(REGISTRY_TIMEOUT, work).await {
        Ok(done) => done.map_err(|error| RegistryError::Away(error.to_string())),
        Err(_) => Err(RegistryError::Away("no answer".into())),
    }
}

async fn send(stream: &mut TcpStream, message: Writer) -> io::Result<()> {
    stream.write_all(&message.framed()).await
}

async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = usize::try_from(stream.read_i32().await?).ok();
    let length = length.filter(|length| *length <= REGISTRY_ANSWER_BYTES);
    let mut message = vec![0; length.ok_or_else(|| io::Error::other("this is no ZooKeeper"))?];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

fn refused(what: &str, path: &str, code: i32) -> RegistryError {
    let why = match code {
        -102 => "it lets nobody do that who has not proven who it is".to_owned(),
        -112 => return RegistryError::Away("the session has run out".into()),
        code => format!("code {code}"),
    };
    RegistryError::Refused(format!("it does not let us {what} {path}: {why}"))
}
