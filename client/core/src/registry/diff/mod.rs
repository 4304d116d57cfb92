//! Computes the steps that make a registry's contents match the desired services.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::time::BootTime;

use super::{Entry, Facts, Says};

/// An entry as a registry has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown {
    /// What it is.
    pub facts: Facts,
    /// Whether each of its checks passes; none: that is not known, and is to be said.
    pub passes: Vec<Option<bool>>,
    /// Whether it goes when nobody wants it any more.
    pub is_ours: bool,
}

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Take an entry out.
    Remove(String),
    /// Put an entry in, or in the place of what is there under its id; whether each check passes. A registry keeps what it knows of checks that
    /// it has.
    Put(Arc<Entry>, Vec<bool>),
    /// Say whether a check passes.
    Say {
        /// The entry.
        id: String,
        /// Its check.
        check: usize,
        /// Whether it passes.
        passes: bool,
        /// Why not.
        why: String,
    },
}

/// What is to be done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In this order: first nobody is sent any more where nothing answers, last to what is well.
    pub steps: Vec<Step>,
    /// When there is more to do by itself.
    pub wake_at: Option<BootTime>,
}

/// Compares what a registry should show with what it shows of this node, both by id.
#[must_use]
pub fn difference(
    wanted: &BTreeMap<String, Arc<Entry>>,
    shown: &BTreeMap<String, Shown>,
    now: BootTime,
) -> Plan {
    let gone = shown.iter().filter(|(id, there)| there.is_ours && !wanted.contains_key(*id));
    let removals = gone.map(|(id, _)| Step::Remove(id.clone())).collect();
    let (mut bad, mut new, mut good, mut wake_at) = (Vec::new(), Vec::new(), Vec::new(), None);
    for (id, entry) in wanted {
        let waits = entry.says.iter().filter_map(|says| match says {
            Says::PassingFrom(at) if *at > now => Some(*at),
            _ => None,
        });
        wake_at = waits.chain(wake_at).min();
        let Some(there) = shown.get(id).filter(|there| there.facts == entry.facts) else {
            let passes = entry.says.iter().map(|says| says.passes(now) == Some(true)).collect();
            new.push(Step::Put(entry.clone(), passes));
            continue;
        };
        for (check, (says, known)) in entry.says.iter().zip(&there.passes).enumerate() {
            let Some(passes) = says.passes(now).filter(|passes| Some(*passes) != *known) else { continue };
            let why = if let Says::Critical(why) = says { why.clone() } else { String::new() };
            let step = Step::Say { id: id.clone(), check, passes, why };
            if passes { good.push(step) } else { bad.push(step) }
        }
    }
    let steps = [removals, bad, new, good].into_iter().flatten().collect();
    Plan { steps, wake_at }
}

impl Says {
    fn passes(&self, now: BootTime) -> Option<bool> {
        match self {
            Self::Unknown => None,
            Self::Passing => Some(true),
            Self::Critical(_) => Some(false),
            Self::PassingFrom(at) => Some(*at <= now),
        }
    }
}

impl Step {
    /// Returns the id of the entry that it is about.
    #[must_use]
    pub fn id(&self) -> &str {
        match self {
            Self::Remove(id) | Self::Say { id, .. } => id,
            Self::Put(entry, _) => &entry.id,
        }
    }

    /// Notes what a registry shows once this is done.
    pub fn note(self, shown: &mut BTreeMap<String, Shown>) {
        match self {
            Self::Remove(id) => {
                shown.remove(&id);
            }
            Self::Put(entry, passes) => {
                let is_new = !shown.contains_key(&entry.id);
                let passes = passes.into_iter().map(|passes| is_new.then_some(passes)).collect();
                shown.insert(entry.id.clone(), Shown { facts: entry.facts.clone(), passes, is_ours: true });
            }
            Self::Say { id, check, passes, .. } => {
                let known = shown.get_mut(&id).and_then(|there| there.passes.get_mut(check));
                known.into_iter().for_each(|known| *known = Some(passes));
            }
        }
    }
}

#[cfg(test)]
mod tests;
