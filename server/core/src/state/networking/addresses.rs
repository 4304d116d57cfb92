//! The virtual addresses of groups and slots.
//!
//! Clients may cache an address forever. A cursor therefore moves through the range, and a freed address is assigned
//! again only after all others.

use core::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use ipnet::Ipv4Net;
use proto::catalog::GroupKey;
use proto::ids::JobKey;
use proto::model::{Group, Job};
use serde::{Deserialize, Serialize};

use crate::state::codec::rows;

/// The networks that may contain the range: those of RFC 1918, RFC 6598 and RFC 2544.
const PRIVATE: [Ipv4Net; 5] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];
const PREFIX_LENGTHS: RangeInclusive<u8> = 12..=28;
/// Describes the ranges that [`is_valid_range`] accepts.
pub(in crate::state) const RANGE_RULE: &str =
    "a network from /12 to /28 in 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10 or 198.18.0.0/15";

pub(in crate::state) fn is_valid_range(range: Ipv4Net) -> bool {
    PREFIX_LENGTHS.contains(&range.prefix_len())
        && range == range.trunc()
        && PRIVATE.iter().any(|private| private.contains(&range))
}

/// Returns the number of addresses that a valid range provides.
pub(in crate::state) fn capacity(range: Ipv4Net) -> usize {
    let size = size(range) as usize;
    size - 2 * size.div_ceil(256)
}

fn size(range: Ipv4Net) -> u32 {
    range.hostmask().to_bits() + 1
}

/// Returns whether an address is in the range, and looks like neither a network nor a broadcast address.
pub(super) fn is_usable(range: Ipv4Net, address: Ipv4Addr) -> bool {
    range.network() < address && address < range.broadcast() && !matches!(address.octets()[3], 0 | 255)
}

fn needed(group: &Group) -> usize {
    match (group.kind.is_batch(), group.kind.is_per_node()) {
        (true, _) => 0,
        (false, true) => 1,
        (false, false) => 1 + group.count as usize,
    }
}

/// Returns the number of addresses that each group of a job needs.
pub(in crate::state) fn needs(job: &Job) -> impl Iterator<Item = (GroupKey, usize)> {
    job.groups.iter().flat_map(|(name, spec)| {
        let key = GroupKey { job: job.key.clone(), group: name.clone() };
        let replicas = spec.primary.is_some().then(|| (replicas_key(&key), 1));
        [(key, needed(spec))].into_iter().chain(replicas)
    })
}

/// The address of a group's replicas is stored like that of another group. No group's name contains a slash.
const REPLICAS: &str = "/replicas";

fn replicas_key(group: &GroupKey) -> GroupKey {
    GroupKey { job: group.job.clone(), group: format!("{}{REPLICAS}", group.group) }
}

/// The assigned addresses. No address belongs to two groups or slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Addresses {
    /// The address of each group, followed by those of its slots.
    #[serde(with = "rows")]
    pub(crate) groups: OrdMap<GroupKey, Arc<[Ipv4Addr]>>,
    /// The jobs that have addresses although a restore has removed them. Their allocations may still run.
    #[serde(with = "rows")]
    pub(in crate::state) removed_jobs: OrdSet<JobKey>,
    /// The offset in the range at which the search for a free address starts.
    cursor: u32,
    #[serde(skip)]
    used: OrdSet<Ipv4Addr>,
}

impl Addresses {
    /// Returns the address of a group, and those of its slots by index. After a scale-down, there are more of them than
    /// the group has slots.
    #[must_use]
    pub fn of_group(&self, group: &GroupKey) -> Option<(Ipv4Addr, &[Ipv4Addr])> {
        self.groups.get(group)?.split_first().map(|(address, slots)| (*address, slots))
    }

    #[must_use]
    pub fn of_replicas(&self, group: &GroupKey) -> Option<Ipv4Addr> {
        self.groups.get(&replicas_key(group))?.first().copied()
    }

    /// Returns the group to which a key of the stored addresses belongs.
    pub(crate) fn owner_of(key: GroupKey) -> GroupKey {
        GroupKey { group: key.group.trim_end_matches(REPLICAS).to_owned(), job: key.job }
    }

    /// Returns the groups of a job that have an address, including those that a later version has removed.
    pub fn groups_of<'a>(&'a self, job: &'a JobKey) -> impl Iterator<Item = &'a GroupKey> {
        let first = GroupKey { job: job.clone(), group: String::new() };
        self.groups.range(first..).map(|(key, _)| key).take_while(move |key| key.job == *job)
    }

    pub(in crate::state) fn count(&self) -> usize {
        self.used.len()
    }

    pub(in crate::state) fn all(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.groups.values().flat_map(|list| list.iter().copied())
    }

    /// Returns how many further addresses a group needs in order to have `count`.
    pub(in crate::state) fn missing(&self, group: &GroupKey, count: usize) -> usize {
        count.saturating_sub(self.groups.get(group).map_or(0, |list| list.len()))
    }

    /// Gives a group further addresses until it has `count`, or until the range is exhausted.
    pub(super) fn grow(&mut self, range: Ipv4Net, group: &GroupKey, count: usize) {
        let new: Vec<_> = (0..self.missing(group, count)).map_while(|_| self.take_next(range)).collect();
        self.append(group, new);
    }

    /// Adds the groups and slots that only `other` has. They keep their addresses if those are free and in the range.
    /// Returns false if the range is exhausted.
    pub(in crate::state) fn adopt(&mut self, range: Ipv4Net, other: &Self) -> bool {
        // Reserve all addresses that can be kept before assigning any new one.
        let mut wanted = Vec::new();
        for (group, list) in &other.groups {
            let missing = &list[list.len() - self.missing(group, list.len())..];
            let keep =
                |it: &Ipv4Addr| (is_usable(range, *it) && self.used.insert(*it).is_none()).then_some(*it);
            wanted.push((group, missing.iter().map(keep).collect::<Vec<_>>()));
        }
        wanted.into_iter().all(|(group, kept)| {
            let new: Option<_> = kept.into_iter().map(|it| it.or_else(|| self.take_next(range))).collect();
            new.map(|new| self.append(group, new)).is_some()
        })
    }

    /// Returns the addresses after a change of the range, or `None` if they do not fit. Those in `to` are kept.
    pub(in crate::state) fn moved(&self, from: Ipv4Net, to: Ipv4Net) -> Option<Self> {
        let next = Ipv4Addr::from_bits(from.network().to_bits() + self.cursor % size(from));
        let cursor = if to.contains(&next) { next.to_bits() - to.network().to_bits() } else { 0 };
        let mut moved = Self { cursor, removed_jobs: self.removed_jobs.clone(), ..Self::default() };
        moved.adopt(to, self).then_some(moved)
    }

    /// Moves the cursor by a quarter to a half of the range, past addresses that a lost state may have assigned.
    pub(super) fn skip_ahead(&mut self, range: Ipv4Net, seed: u64) {
        let quarter = size(range) / 4;
        self.cursor = (self.cursor % size(range) + quarter + seed as u32 % quarter) % size(range);
    }

    /// Frees all addresses of a job.
    pub(in crate::state) fn release(&mut self, job: &JobKey) {
        for group in self.groups_of(job).cloned().collect::<Vec<_>>() {
            for address in self.groups.remove(&group).iter().flat_map(|list| list.iter()) {
                self.used.remove(address);
            }
        }
        self.removed_jobs.remove(job);
    }

    /// Rebuilds the index of the used addresses. Returns false if one is assigned twice or is outside the range.
    pub(in crate::state) fn reindex(&mut self, range: Ipv4Net) -> bool {
        self.used = self.all().collect();
        self.used.len() == self.all().count() && self.all().all(|address| is_usable(range, address))
    }

    fn take_next(&mut self, range: Ipv4Net) -> Option<Ipv4Addr> {
        let size = size(range);
        (0..size).find_map(|_| {
            let offset = self.cursor % size;
            self.cursor = (offset + 1) % size;
            let address = Ipv4Addr::from_bits(range.network().to_bits() + offset);
            (is_usable(range, address) && self.used.insert(address).is_none()).then_some(address)
        })
    }

    fn append(&mut self, group: &GroupKey, new: Vec<Ipv4Addr>) {
        if !new.is_empty() {
            let old = self.groups.get(group).into_iter().flat_map(|list| list.iter().copied());
            let all = old.chain(new).collect();
            self.groups.insert(group.clone(), all);
        }
    }
}
