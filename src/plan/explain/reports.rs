//! What nodes will report about their files, for predictions.

use hafen_model::{Fitness, OnChange, SetId, Spec};
use hafen_state::{ClaimKey, Fit, State};

/// Enters the reports that follow when a spec becomes the target.
pub fn foresee(spec: &Spec, state: &mut State) {
    let Some(old) = state.spec().cloned().filter(|_| !spec.files.is_empty()) else { return };
    let claims: Vec<_> = state.claims.iter().map(|(key, claim)| (key.clone(), claim.role)).collect();
    for (key, role) in claims {
        let (resource, node) = (&key.instance.resource, &key.node);
        let Some(set) = spec.files.of(resource).filter(|_| state.fitness(spec, &resource.into(), node).is_none())
        else {
            continue;
        };
        let differs = match old.files.of(resource) {
            Some(before) => before.sample(node, role) != set.sample(node, role),
            None => set.files().next().is_some(),
        };
        let is = if differs && set.on_change != OnChange::Ignore { Fitness::Outdated } else { Fitness::Ready };
        report(spec, state, &key, is);
    }
}

/// Enters the report that follows a start or a reload.
pub fn taken_over(spec: &Spec, state: &mut State, key: &ClaimKey) {
    if !state.fits.is_empty() && state.fits.contains_key(&SetId::from(&key.instance.resource)) {
        report(spec, state, key, Fitness::Ready);
    }
}

fn report(spec: &Spec, state: &mut State, key: &ClaimKey, is: Fitness) {
    let (stamp, is) = match spec.files.of(&key.instance.resource) {
        Some(set) => (set.stamp, is),
        None => (Default::default(), Fitness::Removed),
    };
    let fit = Fit { stamp, epoch: state.claims.get(key).map(|claim| claim.epoch), is, note: String::new() };
    state.put_fit(&(&key.instance.resource).into(), &key.node, fit, state.index);
}
