//! Reports the shared limits that are reached as node conditions.

use std::sync::Arc;
use std::time::Duration;

use network::tick;
use pool::{Exhausted, Owner};

use super::manager::Handle;
use crate::node::problems::Problem;
use crate::runner::tasks::perform::Context;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Raises one condition for each exhausted pool, and shows it with the job that waits or was refused. Never returns.
pub async fn monitor(context: Arc<Context>, manager: Handle) -> ! {
    let mut raised = Vec::new();
    loop {
        let exhausted: Vec<Exhausted> =
            context.limits.reported().into_iter().filter_map(pool::Pool::exhausted).collect();
        let views = if exhausted.is_empty() { None } else { manager.views().await.ok() };
        let previous = std::mem::take(&mut raised);
        for Exhausted { limit, owner, capacity, .. } in exhausted {
            let own = views.iter().flatten().filter(|(_, view)| Owner::Job(view.spec.job_key()) == owner);
            let message = format!(
                "the limit on {limit} is reached: {owner} gets no larger share of {capacity}, so it waits or is refused"
            );
            let name = format!("limit on {limit}");
            context.conditions.raise(&name, Problem::new(message).affecting(own.map(|(id, _)| *id)));
            raised.push(name);
        }
        previous.iter().filter(|name| !raised.contains(name)).for_each(|name| context.conditions.clear(name));
        tick::wait(POLL_INTERVAL).await;
    }
}
