//! Tries each single loss on the present state, as `hafen simulate` does. It keeps the answers until the cluster changes.

use super::map::marks;
use crate::report::planned::estimate;
use crate::report::planned::simulation::homeless_view;
use crate::report::sentences::{about, clause};
use crate::types::{EstimateView, LackView, LossAnswer, LossesView, Mark, Marks};
use hafen_model::scenario::Fault;
use hafen_model::{Digest, Reading, Spec};
use hafen_state::State;
use hafen_whatif::{Play, single_losses};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Losses {
    /// The digests of the target, of the situation, and of what else a takeover depends on.
    of: Option<[Digest; 3]>,
    answers: BTreeMap<String, LossAnswer>,
}

impl Losses {
    /// Tries `wanted`, and other parts while `has_time` says so.
    pub fn view(&mut self, state: &State, wanted: Option<&str>, has_time: impl Fn() -> bool) -> LossesView {
        let mut view = LossesView::default();
        let Some((spec, target)) = state.spec().zip(state.target.as_ref()) else { return view };
        let nodes: Vec<_> = state
            .nodes
            .values()
            .map(|node| (&node.attributes, &node.permanent_attributes, &node.bad_devices))
            .collect();
        let lacking: Vec<_> = state.probes.iter().filter(|(_, probe)| probe.reading == Reading::NotInstalled).collect();
        let primaries =
            state.primaries.iter().map(|(name, it)| (name, &it.node, &it.in_sync, &it.joined, &it.diverged));
        let primaries: Vec<_> = primaries.collect();
        let rest = format!("{:?}", (nodes, lacking, primaries, &state.fits, &state.durations));
        let of = Some([target.spec, Digest::of(&hafen_plan::situation(state)), Digest::of(rest.as_bytes())]);
        if self.of != of {
            *self = Self { of, answers: BTreeMap::new() };
        }
        for (part, faults) in single_losses(spec).into_iter().map(|(part, faults)| (part.to_string(), faults)) {
            if self.answers.contains_key(&part) || wanted == Some(&part) || has_time() {
                view.losses.push(
                    self.answers.entry(part.clone()).or_insert_with(|| answer(spec, state, part, &faults)).clone(),
                );
            } else {
                view.untried.push(part);
            }
        }
        view
    }
}

fn answer(spec: &Spec, state: &State, part: String, faults: &[Fault]) -> LossAnswer {
    let mut play = Play::new(spec, state.clone());
    let times = play.clone().outages(faults);
    play.step(faults);
    let (end, mut after) = (play.end(), marks(play.state()));
    let down = faults.iter().filter_map(|fault| if let Fault::NodeDown(node) = fault { Some(node) } else { None });
    let nodes = down.chain(&end.reach.cut_off).map(ToString::to_string).collect();
    let homeless = end.homeless.iter().map(|one| homeless_view(spec, one)).collect();
    let mut found = LossAnswer { part, nodes, homeless, keeps_quorum: end.reach.quorum, ..LossAnswer::default() };
    let noticed_ms = spec.cluster.detection.suspect_after.as_millis() as u64;
    for (name, was) in marks(state) {
        let is = after.remove(&name).unwrap_or_default();
        let lasts = times.iter().filter(|one| one.instance.resource.as_str() == name).filter_map(|one| one.lasts).max();
        let serving = if was.values().any(|mark| *mark == Mark::Promoted) { Mark::Promoted } else { Mark::Runs };
        let restarts =
            |node: &str| times.iter().any(|one| one.instance.resource.as_str() == name && one.node.as_str() == node);
        let goes_on = was.iter().any(|(node, mark)| *mark == serving && is.get(node) == Some(mark) && !restarts(node));
        if !goes_on && is.values().any(|mark| *mark == serving) {
            found
                .outages
                .insert(name.clone(), lasts.map(|lasts| EstimateView { ms: lasts.ms + noticed_ms, ..estimate(lasts) }));
        }
        if is != was {
            let left = was.into_iter().filter(|(_, mark)| mark.serves()).map(|(node, _)| (node, Mark::Gone));
            found.marks.insert(name, left.chain(is).collect::<Marks>());
        }
    }
    LossAnswer { answer: in_words(&found), ..found }
}

fn in_words(loss: &LossAnswer) -> String {
    let lack =
        |lack, one, many| clause(loss.homeless.iter().filter(|it| it.lack == lack).map(|it| &it.resource), one, many);
    let long = loss.longest().map_or("a while".to_owned(), about);
    (!loss.keeps_quorum)
        .then(|| "there is no quorum".to_owned())
        .or_else(|| lack(LackView::Nowhere, "stays off", "stay off"))
        .or_else(|| lack(LackView::NotPromoted, "is promoted nowhere", "are promoted nowhere"))
        .or_else(|| lack(LackView::TooFewCopies, "has too few copies", "have too few copies"))
        .or_else(|| clause(loss.outages.keys(), "is", "are").map(|who| format!("{who} down for {long}")))
        .unwrap_or_else(|| "nothing stops".to_owned())
}

impl LossAnswer {
    /// None: there is no outage, or one of unknown length.
    pub fn longest(&self) -> Option<EstimateView> {
        self.outages.values().copied().collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    pub fn is_survived(&self) -> bool {
        self.keeps_quorum && self.homeless.is_empty()
    }
}
