//! The random commands of a user, with the checks of their API handlers.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::{JobKey, NodeId};
use proto::model::{Job, Mount, OnLoss, Volume, VolumeSource};
use server_core::scheduler::{DataSearch, RestoreRequest, check_target, plan_restore, plan_transfer};
use server_core::state::volumes::{Phase, Step, Transfer};
use server_core::state::{DrainStep, JobRecord, Kind, State};
use server_core::testing;
use support::rng::Rng;

use super::{Bug, INCOMPLETE, Storage, VOLUME, key, place};

const SLOTS: u32 = 2;

/// Returns the commands that submit the database, and a restore job for each of its slots.
#[must_use]
pub fn jobs() -> Vec<Kind> {
    let restore = |slot| {
        let source = VolumeSource::Of { owner: format!("db.{slot}"), volume: None, restore: true };
        let mut job = with_volume(testing::batch(&restore_key(slot).name, 1), source, Vec::new());
        job.groups.values_mut().for_each(|group| group.on_loss = OnLoss::Wait);
        Job { parameters: Some(BTreeMap::new()), max_concurrent_runs: Some(1), ..job }
    };
    let put =
        |job| Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found: Vec::new() };
    [database()].into_iter().chain((0..SLOTS).map(restore)).map(put).collect()
}

fn restore_key(slot: u32) -> JobKey {
    JobKey::new("default", format!("restore{slot}"))
}

fn database() -> Job {
    let mount = Mount { volume: "data".into(), to: "/data".into(), read_only: false, options: Vec::new() };
    with_volume(testing::job("db", SLOTS), VolumeSource::Docker(VOLUME.into()), vec![mount])
}

fn with_volume(mut job: Job, source: VolumeSource, mounts: Vec<Mount>) -> Job {
    let group = job.groups.values_mut().next().expect("one group");
    let (_, mut task) = group.tasks.pop_first().expect("one task");
    task.mounts = mounts;
    group.tasks.insert("main".into(), task);
    group.volumes.insert("data".into(), Volume::new(source));
    job
}

impl Storage {
    /// Returns a random command, unless the API would refuse it. Some calls make a volume vanish instead.
    pub fn random_command(
        &mut self,
        state: &State,
        rng: &mut Rng,
        is_idle: &dyn Fn(NodeId) -> bool,
    ) -> Option<Kind> {
        let Some(record) = state.jobs.get(&key()) else { return self.submit_again(state) };
        let (&node, _) = state.nodes.iter().nth(rng.below(state.nodes.len() as u64) as usize)?;
        let slot = rng.below(SLOTS.into()) as u32;
        let transfer = |id, step| Kind::TransferVolumes { key: key(), id, step: Box::new(step) };
        let id = self.next_number();

        Some(match rng.below(100) {
            0..18 => transfer(id, Step::Begin(plan_move(state, record, slot, node, id)?)),
            18..30 => {
                let target = format!("db.{slot}");
                let node = rng.chance(500).then_some(node);
                let request =
                    RestoreRequest { id, target, node, job: Some(restore_key(slot)), ..Default::default() };
                transfer(id, Step::Begin(plan_restore(state, record, &request, state.now).ok()?))
            }
            30..35 => transfer(record.active_transfer()?.id, Step::Fail("canceled".into())),
            35..43 => {
                Kind::RebindVolume { key: key(), group: Some("db".into()), index: Some(slot), to: None }
            }
            43..58 => self.remove(state, rng, is_idle)?,
            58..66 => self.accept(state, record, slot)?,
            66..72 => {
                // Like `docker volume prune`, this spares a volume that is in use.
                if is_idle(node) {
                    self.copies.remove(&place(node));
                }
                return None;
            }
            72..76 => {
                let deadline = Some(Duration::from_secs(5));
                let step = DrainStep::Begin { deadline, maintenance_timeout: None, message: String::new() };
                Kind::DrainNode { node, step }
            }
            76..86 => Kind::NodeEligibility { node, eligibility: proto::model::Eligibility::Eligible },
            86..89 => Kind::StopJob { key: key(), purge: rng.chance(300) },
            89..96 => Kind::StartJob { key: key() },
            96..98 => Kind::RestartJob { key: key(), group: None, at_once: false },
            _ => Kind::ScaleJob { key: key(), group: "db".into(), count: slot + 1 },
        })
    }

    fn submit_again(&self, state: &State) -> Option<Kind> {
        let job = database();
        let search = DataSearch::new(state, &job);
        let answer = |node| ((VOLUME.to_owned(), node), self.examine(node).has_data());
        let found = search.bindings(&search.requests().into_keys().map(answer).collect()).ok()?;
        Some(Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found })
    }

    fn accept(&mut self, state: &State, record: &JobRecord, slot: u32) -> Option<Kind> {
        let node = record.volumes.get("db", slot)?;
        if record.active_transfer().is_some() || !state.nodes.is_up(node) || self.is_intact(state, node) {
            return None;
        }

        self.volume(node).writes.retain(|write| *write != INCOMPLETE);
        Some(Kind::AcceptData { key: key(), node, ids: self.mark(node) })
    }

    fn remove(&mut self, state: &State, rng: &mut Rng, is_idle: &dyn Fn(NodeId) -> bool) -> Option<Kind> {
        let listed: Vec<_> = state.volumes.all_unbound().collect();
        let &(name, node, copy) = listed.get(rng.below(listed.len() as u64) as usize)?;
        let successor = state.successor_of(copy);

        let is_used = !is_idle(node) || !state.users_of(node, &copy.volume.source).is_empty();
        let is_unproven = is_used || successor.is_some_and(|live| !state.nodes.is_up(live));
        if state.jobs.get(&key())?.active_transfer().is_some() || (copy.tag.is_none() && is_unproven) {
            return None;
        }

        let is_risky = state.last_copy_risk(copy).is_some()
            || successor.is_some_and(|live| !self.is_intact(state, live));
        self.delete(&(node, name.to_owned()), is_risky && self.bug != Some(Bug::RemovesWithoutWarning));
        Some(Kind::RemoveVolume { name: name.to_owned(), node })
    }
}

fn plan_move(state: &State, record: &JobRecord, slot: u32, to: NodeId, id: u64) -> Option<Transfer> {
    let volumes = state.volumes_of(record, &format!("db.{slot}")).ok()?;
    let transfer = Transfer { to, ..plan_transfer(state, record, &volumes, (id, Phase::Checking)).ok()? };

    check_target(state, record, &transfer).ok()?;
    (transfer.from != to).then_some(transfer)
}
