//! Small questions and orders of servers, answered on the control stream.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use proto::error::{Error, Kind};
use proto::ids::AllocId;
use proto::model::{Addition, Auth};
use proto::view::ImagePull;
use proto::wire::v1::{self, Answer, Ask, agent_message, answer, ask};
use tokio::time::{Instant, timeout_at};

use super::reach::{Reach, does_not_run, refused};
use super::uplink::Uplink;
use crate::discovery::lookup::NotAsked;
use crate::runner::tasks::additions;
use crate::runner::tasks::perform::attempt_id;

/// Timeout for resolving image tags to digests. A job submission waits for this, and continues without the
/// digests.
pub const DIGEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of concurrent digest lookups.
const DIGESTS_AT_ONCE: usize = 8;

/// Answers one, beside the loop that reads them. One that was asked before, by its request id, is not done again.
pub(super) fn serve(reach: &Arc<Reach>, uplink: &Uplink, ask: Ask) {
    let number = ask.number;
    let (reach, uplink) = (reach.clone(), uplink.clone());
    let tracker = reach.tasks.tracker.clone();
    // Not ended with the session: what was begun is done, and remembered for who asks again.
    tracker.spawn(async move {
        let kind = match reach.asks.clone().try_acquire_owned() {
            Ok(_permit) => reach.place(&ask.request_id).get_or_init(|| work(&reach, ask)).await.clone(),
            Err(_) => answer::Kind::Refused(refused(
                Error::new(Kind::Unavailable, "this node is asked too much at once").hint("try again"),
            )),
        };
        // Who asked may be gone.
        let _ = uplink.send(agent_message::Kind::Answer(Answer { number, kind: Some(kind) })).await;
    });
}

async fn work(reach: &Reach, ask: Ask) -> answer::Kind {
    let id = AllocId(ask.alloc_id);
    let done = match ask.kind {
        Some(ask::Kind::Signal(order)) => signal(reach, id, order).await,
        Some(ask::Kind::Usage(_)) => usage(reach, id).await,
        Some(ask::Kind::SetService(order)) => set_service(reach, id, order).await,
        Some(ask::Kind::Digests(asked)) => Ok(digests(reach, asked.images).await),
        None => Err(Error::new(Kind::Refused, "this agent does not know what it is asked")
            .hint("it may after an upgrade")),
    };
    done.unwrap_or_else(|error| answer::Kind::Refused(refused(error)))
}

async fn signal(reach: &Reach, id: AllocId, order: v1::SendSignal) -> Result<answer::Kind, Error> {
    let attempt = reach.attempt(id, &order.task).await?;
    let number = i32::try_from(order.signal).ok().filter(|number| (1..=64).contains(number));
    let number =
        number.ok_or_else(|| Error::new(Kind::Invalid, format!("signal {} does not exist", order.signal)))?;
    match reach.driver().signal(attempt, number).await {
        Ok(Ok(())) => Ok(answer::Kind::Signalled(v1::Signalled {})),
        Ok(Err(no)) if no.kind == "unknown" => Err(does_not_run(&order.task, id)),
        Ok(Err(no)) => Err(Error::new(Kind::Refused, no.message)),
        Err(gone) => Err(Error::new(Kind::Unavailable, gone.to_string())
            .hint("the signal may have been sent; the agent asks its keeper again by itself")),
    }
}

async fn set_service(reach: &Reach, id: AllocId, order: v1::SetService) -> Result<answer::Kind, Error> {
    let v1::SetService { task, service, tags, meta } = order;
    reach.attempt(id, &task).await?;
    if !reach.tasks.lookup.knows_consul() {
        return Err(Error::new(Kind::Refused, NotAsked::NoConsul.to_string()));
    }
    additions::replace(&reach.tasks, id, &task, service, Addition { tags, meta }).await?;
    Ok(answer::Kind::Done(v1::Done {}))
}

/// Asks registries what images are now, all within [`DIGEST_TIMEOUT`].
async fn digests(reach: &Reach, images: Vec<v1::read_digests::Image>) -> answer::Kind {
    let until = Instant::now() + DIGEST_TIMEOUT;
    let asked = images.into_iter().map(|image| async move {
        let auth = image.auth.map(|v1::Auth { username, password }| Auth { username, password });
        let answer = timeout_at(until, reach.driver().digest(image.name.clone(), auth)).await;
        (image.name, answer.unwrap_or_else(|_| Err("its registry does not answer".to_owned())))
    });
    let mut answers = stream::iter(asked).buffer_unordered(DIGESTS_AT_ONCE);
    let mut found = v1::Digests::default();
    while let Some((image, answer)) = answers.next().await {
        match answer {
            Ok(digest) => found.known.insert(image, digest),
            Err(why) => found.unknown.insert(image, why),
        };
    }
    answer::Kind::Digests(found)
}

/// Measures all running tasks, and says how far the images of others are; what cannot be measured is left out.
async fn usage(reach: &Reach, id: AllocId) -> Result<answer::Kind, Error> {
    let view = reach.view(id).await?;
    let mut tasks = std::collections::BTreeMap::new();
    for (task, attempt) in view.running {
        if let Ok(Ok(usage)) = reach.driver().stats(attempt_id(id, &task, attempt)).await {
            let usage = v1::TaskUsage {
                memory_bytes: usage.memory_bytes,
                memory_peak_bytes: usage.memory_peak_bytes,
                cpu_us: usage.cpu_us,
                processes: usage.processes,
            };
            tasks.insert(task, usage);
        }
    }
    let pulls = reach.driver().pulls(id).into_iter().map(|(task, pull)| {
        let ImagePull { layers_done, layers, bytes_done, bytes } = pull;
        (task, v1::ImagePull { layers_done, layers, bytes_done, bytes })
    });
    Ok(answer::Kind::Usage(v1::Usage { tasks, pulls: pulls.collect() }))
}
