//! The control service.

use proto::api::cluster::{GetSetting, GetVersion, ListSettings, NewValue, SetSettings};
use proto::api::grpc::{REQUEST_ID, decode, encode};
use proto::api::jobs::{GetAlloc, GetJob, ListJobs, PutJob};
use proto::api::nodes::ListNodes;
use proto::api::streams::Events;
use proto::error::{Error, Kind};
use proto::ids::{JobVersion, Revision};
use proto::model::EventKind;
use proto::view::{EventList, Health};
use serde_json::json;
use tokio::time::timeout;

use super::rig::{LiveCluster, Rig, TIMEOUT};
use crate::testing::client::{put_request, stop_request};
use crate::testing::job;

fn put(name: &str, count: u32) -> PutJob {
    put_request(job(name, count))
}

fn get(name: &str) -> GetJob {
    GetJob { name: name.into(), namespace: String::new(), wait: None, revision: Revision(0) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_returns_same_documents_as_http() {
    let rig = Rig::leading().await;
    rig.node(1).await;
    let client = rig.client().await;
    let written = client.send(put("web", 1)).await.unwrap();
    assert!(written.changed && written.version == JobVersion(1) && written.revision > Revision(0));
    assert_eq!(written.placement.unwrap().groups["web"].placed["n1"], 1);

    let status = client.send(get("web")).await.unwrap();
    assert_eq!(serde_json::to_value(&status).unwrap(), rig.request("GET /v1/jobs/web").await.json());
    let alloc = client.send(GetAlloc { id: "web".into(), namespace: String::new() }).await.unwrap();
    assert_eq!(alloc.name, "web.0");
    let jobs = client.send(ListJobs::default()).await.unwrap();
    assert_eq!(jobs.items.len(), 1);
    let nodes = client.send(ListNodes::default()).await.unwrap();
    assert_eq!(nodes.items[0].name, "n1");
    let mut events = client.streams().events(encode(&Events::default()).unwrap()).await.unwrap().into_inner();
    let list: EventList = serde_json::from_slice(&events.message().await.unwrap().unwrap().json).unwrap();
    assert!(list.items.len() >= 4, "{list:?}");
    let registered = list.items.iter().find(|event| event.kind == EventKind::NodeRegistered);
    let subject = &registered.expect("the node's event").subject;
    assert_eq!((subject.node.is_some(), subject.node_name.as_deref()), (true, Some("n1")));
    assert!(events.message().await.unwrap().is_none(), "the stream ends immediately without `follow`");
    assert_eq!(client.send(GetVersion {}).await.unwrap().wire, 1);

    let settings = [("job_history_limit".into(), NewValue::Text("3".into()))].into();
    assert!(client.send(SetSettings { settings }).await.unwrap().changed);
    let one = client.send(GetSetting { name: "job_history_limit".into() }).await.unwrap();
    assert_eq!((one.value.as_str(), one.default.as_str()), ("3", "10"));
    let all = client.send(ListSettings {}).await.unwrap();
    assert!(all.items.contains(&one));

    assert!(client.send(stop_request("web")).await.unwrap().changed);
    let jobs = client.send(ListJobs::default()).await.unwrap();
    assert_eq!(jobs.items[0].health, Health::Stopped);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_keep_kind_hint_and_details() {
    let rig = Rig::leading().await;
    let client = rig.client().await;
    client.send(put("web", 1)).await.unwrap();
    let error = Error::from(&client.send(get("wbe")).await.unwrap_err());
    assert_eq!((error.kind, error.hint.as_str()), (Kind::NotFound, "did you mean `web`?"));
    let error = decode::<PutJob>(&encode(&json!({})).unwrap()).err().unwrap();
    assert!(error.kind == Kind::Invalid && error.message.contains("missing field `job`"), "{error:?}");
    let error = Error::from(&client.send(put("web", 20_000)).await.unwrap_err());
    assert_eq!(
        error.details,
        ["groups.web.count: `count` is `20000`, expected a whole number from 0 to 10000"]
    );
    let expected = PutJob { expected_version: Some(JobVersion(9)), ..put("web", 2) };
    assert_eq!(Error::from(&client.send(expected).await.unwrap_err()).kind, Kind::Conflict);
    let named = client.with_header(REQUEST_ID, "0102");
    assert_eq!(Error::from(&named.send(put("web", 2)).await.unwrap_err()).kind, Kind::Invalid);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followed_events_have_no_gaps_or_duplicates() {
    let rig = Rig::leading().await;
    let client = rig.client().await;
    client.send(put("a", 1)).await.unwrap();
    let query = Events { follow: true, ..Default::default() };
    let mut events = client.streams().events(encode(&query).unwrap()).await.unwrap().into_inner();
    let putting = tokio::spawn({
        let client = client.clone();
        async move {
            for count in 2..30 {
                client.send(put("a", count)).await.unwrap();
            }
        }
    });
    let (mut seen, mut updates) = (Vec::new(), 0);
    while updates < 28 {
        let message = timeout(TIMEOUT, events.message()).await.expect("events in time").unwrap().unwrap();
        let list: EventList = serde_json::from_slice(&message.json).unwrap();
        updates += list.items.iter().filter(|event| event.kind == EventKind::JobUpdated).count();
        seen.extend(list.items.iter().map(|event| (event.revision, event.ordinal)));
    }
    putting.await.unwrap();
    assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_work_without_a_leader_epoch() {
    let rig = Rig::serving(LiveCluster::start(false).await).await;
    let client = rig.client().await;
    let jobs = client.send(ListJobs::default()).await.unwrap();
    assert!(jobs.items.is_empty());
    assert_eq!(rig.request("GET /v1/nodes").await.status, 200);
}
