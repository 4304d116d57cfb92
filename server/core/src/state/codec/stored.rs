//! `#[serde(with = "stored")]` for command fields whose type has no serde encoding that suits the log.
//!
//! Jobs, status reports and other model types are embedded in their wire encoding, which snapshots and the
//! size limits also use. Times are whole milliseconds, as in snapshots.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use proto::ids::{ClusterEpoch, Generation, JobKey, NodeId};
use proto::model::{AllocStatus, HealthInterval, Job, Liveness, MonitoredResource, NodeIdentity, Resources};
use proto::time::{Timestamp, millis};
use proto::wire::{BadMessage, agent, job, monitored, status, v1};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;

use super::settings::{settings_from_wire, settings_to_wire};
use super::{from_json, health, require, to_json};
use crate::state::{AlertChange, LivenessChange, Setting, Settings};

/// A type that is stored as another type.
pub(crate) trait Stored: Sized {
    type As: Serialize + DeserializeOwned;
    fn store(&self) -> Self::As;
    fn load(stored: Self::As) -> Result<Self, BadMessage>;
}

pub(crate) fn serialize<T: Stored, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.store().serialize(to)
}

pub(crate) fn deserialize<'de, T: Stored, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::load(T::As::deserialize(from)?).map_err(D::Error::custom)
}

/// Implements [`Stored`] from lines of the form `Type as StoredType: store, load;`.
macro_rules! stored {
    ($($type:ty as $stored:ty: $store:expr, $load:expr;)*) => {$(
        impl Stored for $type {
            type As = $stored;
            fn store(&self) -> $stored {
                let store: fn(&Self) -> $stored = $store;
                store(self)
            }
            fn load(stored: $stored) -> Result<Self, BadMessage> {
                let load: fn($stored) -> Result<Self, BadMessage> = $load;
                load(stored)
            }
        }
    )*};
}

/// An allocation that an agent reports when it registers.
type Reported = (ClusterEpoch, AllocStatus, Resources);

stored! {
    Timestamp as u64: |at| at.0, |ms| Ok(Timestamp(ms));
    Duration as u64: |time| millis(*time), |ms| Ok(Duration::from_millis(ms));
    Bytes as ByteBuf: |data| data.to_vec().into(), |data| Ok(data.into_vec().into());
    Setting as String: |it| it.name().to_owned(), |name| require(Setting::from_name(&name), "setting");
    Box<Job> as ByteBuf: |it| encode(&job::to_wire(it)), |it| job::from_wire(decode(it)?).map(Box::new);
    AllocStatus as ByteBuf: |it| encode(&status::to_wire(it)), |it| status::from_wire(decode(it)?);
    MonitoredResource as ByteBuf: |it| encode(&monitored::to_wire(it)), |it| monitored::from_wire(decode(it)?);
    Settings as ByteBuf: |it| encode(&settings_to_wire(it)), |it| Ok(settings_from_wire(&decode(it)?));
    Reported as ByteBuf: |it| encode(&reported_to_wire(it)), |it| reported_from_wire(decode(it)?);
    NodeIdentity as ByteBuf:
        |it| encode(&agent::identity_to_wire(it)),
        |it| agent::identity_from_wire(decode(it)?);
    (JobKey, HealthInterval) as (JobKey, ByteBuf):
        |(key, interval)| (key.clone(), encode(&health::to_wire(interval))),
        |(key, interval)| Ok((key, health::from_wire(decode(interval)?)?));
    Box<AlertChange> as ByteBuf: |it| Vec::from(to_json(it)).into(), |it| from_json(&it, "alert change");
    // Without field names, so that the loss of 10,000 nodes fits in one command.
    LivenessChange as (u64, u64, Liveness):
        |it| (it.node.0, it.generation.0, it.liveness),
        |(node, generation, liveness)| Ok(Self { node: NodeId(node), generation: Generation(generation), liveness });
}

impl<T: Stored> Stored for Vec<T> {
    type As = Vec<T::As>;
    fn store(&self) -> Self::As {
        self.iter().map(T::store).collect()
    }
    fn load(stored: Self::As) -> Result<Self, BadMessage> {
        stored.into_iter().map(T::load).collect()
    }
}

impl<T: Stored> Stored for Option<T> {
    type As = Option<T::As>;
    fn store(&self) -> Self::As {
        self.as_ref().map(T::store)
    }
    fn load(stored: Self::As) -> Result<Self, BadMessage> {
        stored.map(T::load).transpose()
    }
}

fn encode(message: &impl Message) -> ByteBuf {
    message.encode_to_vec().into()
}

fn decode<M: Message + Default>(bytes: ByteBuf) -> Result<M, BadMessage> {
    require(M::decode(Bytes::from(bytes.into_vec())).ok(), "embedded message")
}

fn reported_to_wire((cluster_epoch, report, resources): &Reported) -> v1::ReportedAlloc {
    v1::ReportedAlloc {
        cluster_epoch: cluster_epoch.0,
        status: Some(status::to_wire(report)),
        resources: Some(job::resources_to_wire(*resources)),
    }
}

fn reported_from_wire(reported: v1::ReportedAlloc) -> Result<Reported, BadMessage> {
    let resources = reported.resources.map(job::resources_from_wire).unwrap_or_default();
    Ok((
        ClusterEpoch(reported.cluster_epoch),
        status::from_wire(require(reported.status, "status")?)?,
        resources,
    ))
}
