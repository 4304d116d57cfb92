//! Recovery from the permanent loss of the quorum: one server continues as a cluster of one.
//!
//! This code runs in the process of `minijob operator raft recover`, on the data directory of the survivor.

pub mod pause;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use pki::files::PkiDir;
use pki::tls::Credentials;
use proto::error::Error;
use proto::ids::{ClusterEpoch, random_u64};
use server_core::membership::recovery::{OtherServer, has_quorum_error, may_recover};
use server_core::state::{self, Command, State, encode_command};
use tonic::transport::Channel;

use self::pause::Pause;
use crate::cluster::Cluster;
use crate::errors::causes;
use crate::membership::replaced_notice;
use crate::raft::{self, BadAddress, Dial, MemberStatus, PlainDialer, Purpose, StoppedLog, TlsDialer};

/// The data of a surviving server, locked for a recovery. Dropping the value changes nothing.
pub struct Survivor {
    log: StoppedLog,
    own: MemberStatus,
    others: Vec<MemberStatus>,
    state: Arc<State>,
    dial: Arc<dyn Dial>,
    /// Declared last, so that the log is closed before the server starts again.
    pause: Pause,
}

/// Connects to no server, so that reading the log has no effect on the cluster.
#[derive(Debug)]
struct Offline;

impl Dial for Offline {
    fn dial(&self, _: &str, purpose: Purpose) -> Result<Channel, BadAddress> {
        PlainDialer.dial("127.0.0.1:0", purpose)
    }
}

impl Survivor {
    /// Opens a server's data directory. A running server is paused until the value is dropped.
    ///
    /// # Errors
    /// `not_found` if the directory has no server data. `refused` if the server has a quorum, belongs to no
    /// cluster or was replaced, or if its data cannot be read. `unavailable` if a running server does not pause.
    pub async fn open(data_dir: &Path) -> Result<Self, Error> {
        check_directory(data_dir)?;
        let pause = Pause::begin(data_dir).await?;
        let member = pause.identity.member;
        let config = raft::Config {
            bootstrap: raft::Bootstrap::Wait,
            dial: Arc::new(Offline),
            ..raft::Config::new(data_dir, member.server.0, "", "")
        };
        let cluster = Cluster::start(config, member).await.map_err(|error| failed(data_dir, &error))?;
        cluster.stop().await;
        let (state, mut others) = (cluster.snapshot(), cluster.raft().members());
        let own = others.iter().position(|status| status.member.id == member.server.0);
        let Some(own) = own.filter(|_| state.cluster_id().is_some()).map(|index| others.remove(index)) else {
            return Err(Error::refused("this server is not a member of a cluster")
                .hint("run the command on a server that has the cluster's data, or restore a snapshot"));
        };
        if others.is_empty() {
            return Err(has_quorum_error());
        }
        let dial = Arc::new(TlsDialer::new(credentials(data_dir)?));
        let log = StoppedLog::open(data_dir).map_err(|error| failed(data_dir, &*error))?;
        Ok(Self { log, own, others, state, dial, pause })
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.own.member.name
    }

    /// Returns the state that this server knows to be committed.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns whether the server was running, in which case it starts again by itself.
    #[must_use]
    pub fn was_running(&self) -> bool {
        self.pause.was_running
    }

    /// Probes the other members, all of which a recovery removes.
    ///
    /// # Errors
    /// See [`may_recover`].
    pub async fn check(&self) -> Result<Vec<OtherServer>, Error> {
        let cluster = self.state.cluster_id().map_or(0, |id| id.0);
        let probes = self.others.iter().map(async |MemberStatus { member, is_voter, .. }| OtherServer {
            name: member.name.clone(),
            addr: member.addr.clone(),
            is_voter: *is_voter,
            contact: self.log.probe(self.own.member.id, cluster, self.dial.clone(), member).await,
        });
        let mut others = join_all(probes).await;
        others.sort_by(|one, other| one.name.cmp(&other.name));
        may_recover(self.own.is_voter, &others).map(|()| others)
    }

    /// Makes this server the only member of a new cluster with the same state. Call [`Survivor::check`]
    /// immediately before.
    ///
    /// # Errors
    /// `refused` if the log cannot be written. The recovery can then be repeated.
    pub fn recover(self) -> Result<(), Error> {
        let cluster_epoch = ClusterEpoch(random_u64().max(1));
        let kind = state::Kind::Recover { cluster_epoch, survivor: self.name().to_owned() };
        // The state time stopped with the last command. The step gives the recovery's event the current time.
        let step = state::Kind::StepClock { to: proto::time::now().max(self.state.now) };
        let encode = |kind| encode_command(&Command::internal(self.state.steady_time(), kind)).into();
        let commands = vec![encode(step), encode(kind)];
        let written = self.log.continue_alone(&self.own.member, commands);
        written.map_err(|error| Error::refused(format!("cannot write the log: {}", causes(&*error))))
    }
}

/// Checks that the directory has a server's data, and that files created in it will belong to the server's user.
fn check_directory(data_dir: &Path) -> Result<(), Error> {
    let shown = data_dir.display();
    let owner = std::fs::metadata(data_dir).map(|metadata| metadata.uid());
    if let Some(owner) = owner.ok().filter(|owner| *owner != rustix::process::geteuid().as_raw()) {
        return Err(Error::refused(format!("the data directory {shown} belongs to another user"))
            .hint(format!("run the command as the server's user, with `sudo -u '#{owner}'`")));
    }
    if !data_dir.join("raft").is_dir() {
        let hint = "run the command on the surviving server's host, as the server's user, and pass the server's --data-dir \
                    or --config if it has one";
        return Err(Error::not_found(format!("no server data found in {shown}")).hint(hint));
    }
    replaced_notice(data_dir).map_or(Ok(()), |notice| Err(Error::refused(notice)))
}

fn credentials(data_dir: &Path) -> Result<Credentials, Error> {
    let dir = PkiDir::new(data_dir);
    let unreadable = |error: pki::files::Error| failed(data_dir, &error);
    let (Some(identity), Some(trust)) = (dir.member().map_err(unreadable)?, dir.trust().map_err(unreadable)?)
    else {
        let message = "this server has no certificate with which to probe the other servers";
        let hint = "start the server, which issues a new certificate, and run this command again";
        return Err(Error::refused(message).hint(hint));
    };
    Ok(Credentials::for_member(identity, trust))
}

fn failed(data_dir: &Path, error: &dyn std::error::Error) -> Error {
    Error::refused(format!("cannot use the data directory {}: {}", data_dir.display(), causes(error)))
}
