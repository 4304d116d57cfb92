//! Reduces a failing script to a short one that breaks the same promise.

use crate::job::{Canary, Layout, Shape, Worker};
use crate::script::{Action, Command, Script};

/// Returns a script for which `fails` holds, and for none of its simplifications.
pub fn shrink(mut script: Script, fails: impl Fn(&Script) -> bool) -> Script {
    while let Some(simpler) = simplifications(&script).into_iter().find(|it| *it != script && fails(it)) {
        script = simpler;
    }
    script
}

fn simplifications(script: &Script) -> Vec<Script> {
    let mut all = Vec::new();
    let mut add = |change: &dyn Fn(&mut Script)| {
        let mut changed = script.clone();
        change(&mut changed);
        all.push(changed);
    };
    for at in 0..script.steps.len() {
        add(&|script| script.steps.truncate(at));
    }
    for at in 0..script.steps.len() {
        add(&|script| {
            script.steps.remove(at);
        });
    }
    let shape = script.shape;
    for simpler in [
        Shape { layout: Layout::DynamicPort, ..shape },
        Shape { canary: Canary::None, ..shape },
        Shape { stops_slowly: false, ..shape },
        Shape { is_hasty: false, ..shape },
        Shape { auto_revert: None, ..shape },
    ] {
        add(&|script| script.shape = simpler);
    }
    add(&|script| {
        script.shape.worker = Worker::None;
        script.steps.retain(|step| !matches!(step.action, Action::Command(Command::Scale { group: 1, .. })));
    });
    for at in 0..script.steps.len() {
        add(&|script| script.steps[at].sleep = None);
        for group in shape.groups() {
            add(&|script| {
                if let Action::Command(Command::Run(files)) = &mut script.steps[at].action {
                    files[group].count = None;
                }
            });
        }
    }
    all
}
