//! Nodes that are no longer a part of the cluster, on machines where services still run, and the leader that hears
//! about them.

use crate::*;
use hafen_model::{ActionKind, ExecStatus, LogIndex};
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::testing::{World, incarnation};
use hafen_state::{Entry, FEATURE_LEVEL, Membership};
use std::collections::BTreeSet;

const BEGAN: Duration = Duration::from_secs(1000);

/// Makes the spec of this world the target of its state.
fn following(w: &mut World) {
    let (digest, chunks) = spec_to_chunks(&w.spec);
    let total = chunks.len() as u32;
    let chunks = (0..).zip(chunks).map(|(number, bytes)| Command::SpecChunk { digest, number, total, bytes });
    let target = Command::SetTarget { revision: "1".into(), parent: None, spec: digest, by: "ann".into() };
    let entry = Entry { at_ms: 0, commands: chunks.chain([target]).collect() };
    let (answers, _) = w.state.apply(LogIndex(w.state.index.0 + 1), &entry);
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    w.state.feature_level = FEATURE_LEVEL;
}

/// In the state of n2, n2 runs `db`, which `ip` needs. `web` runs on n3.
fn world() -> World {
    let mut w = World::new(&["n1", "n2", "n3"]);
    w.resources(&["db", "ip", "web"]).order("db", "ip");
    following(&mut w);
    w.probe_all().runs(&["db@n2", "web@n3"]);
    w
}

fn core(name: &str, state: &State) -> Node {
    let facts = super::restarts::facts();
    let mut node = Node::new(Config { node: name.into(), incarnation: incarnation(name), facts, cores: 2 }, BEGAN);
    node.step(BEGAN, 0, Event::Committed(Arc::new(state.clone())));
    node
}

/// n1 leads.
fn leadership() -> Event {
    let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
    Event::Leadership(Leadership { is_self: true, term: 1, leader: Some("n1".into()), voters, ..Leadership::default() })
}

/// What a retired node does within a minute. `runs` has the services on its machine, and the first `fail` stops fail.
/// Returns the successful stops and all other effects.
fn live_on(
    node: &mut Node,
    why: Retirement,
    runs: &mut BTreeSet<String>,
    fail: &mut u32,
) -> (Vec<String>, Vec<Effect>) {
    let (mut stops, mut others) = (Vec::new(), Vec::new());
    let mut events = vec![Event::Retired(why)];
    for tick in 0..240 {
        let effects = node.step_all(BEGAN + Duration::from_millis(tick * 250), 0, std::mem::take(&mut events));
        events.push(Event::Tick);
        for effect in effects {
            let Effect::Run { op, request } = effect else {
                others.push(effect);
                continue;
            };
            let name = request.instance.to_string();
            let status = match request.kind {
                ActionKind::Probe | ActionKind::Monitor => {
                    if runs.contains(&name) {
                        0
                    } else {
                        7
                    }
                }
                ActionKind::Stop if *fail > 0 => {
                    *fail -= 1;
                    1
                }
                ActionKind::Stop => {
                    runs.remove(&name);
                    stops.push(name);
                    0
                }
                other => panic!("{other:?} of {name}"),
            };
            let outcome =
                Outcome { status: ExecStatus::Exited(status), output: String::new(), duration: Duration::ZERO };
            events.push(Event::Finished { op, outcome });
        }
    }
    (stops, others)
}

fn ends(effects: &[Effect]) -> Vec<bool> {
    let clean = |effect: &Effect| if let Effect::Exit { clean } = effect { Some(*clean) } else { None };
    effects.iter().filter_map(clean).collect()
}

#[test]
fn a_node_with_an_old_disk_stops_what_came_back_with_its_memory_and_ends() {
    let mut node = core("n2", &world().state);
    // `ip` was started after the copy of the disk was made, so the state does not know that it runs.
    let mut runs = BTreeSet::from(["db".to_owned(), "ip".to_owned()]);
    let (stops, others) = live_on(&mut node, Retirement::OldDisk, &mut runs, &mut 2);
    assert_eq!(stops, ["ip", "db"], "in order, and again after a stop that failed");
    assert_eq!(ends(&others), [false], "what the old state does not know may still run");
    let acts = |effect: &&Effect| !matches!(effect, Effect::Exit { .. } | Effect::Note { .. } | Effect::Unwatch { .. });
    assert_eq!(others.iter().find(acts).map(|effect| format!("{effect:?}")), None, "it proposes and pets nothing");
}

#[test]
fn a_daemon_does_not_end_while_something_of_an_old_disk_still_runs() {
    let mut runs = BTreeSet::from(["db".to_owned()]);
    let mut node = core("n2", &world().state);
    let (_, others) = live_on(&mut node, Retirement::OldDisk, &mut runs, &mut u32::MAX.clone());
    assert_eq!((runs.len(), ends(&others)), (1, Vec::new()));
}

#[test]
fn a_leader_that_was_left_behind_stops_its_own_and_neither_leads_nor_fences() {
    let mut w = world();
    w.runs(&["ip@n1"]).suspect("n2").attempt("n2", 0, "n1");
    let mut node = core("n1", &w.state);
    node.step(BEGAN, 0, leadership());
    let mut runs = BTreeSet::from(["ip".to_owned()]);
    let (stops, others) = live_on(&mut node, Retirement::LeftBehind, &mut runs, &mut 0);
    assert_eq!(stops, ["ip"]);
    assert_eq!(ends(&others), [true]);
    let acts =
        |effect: &&Effect| matches!(effect, Effect::Propose { .. } | Effect::Fence { .. } | Effect::SwitchOn { .. });
    assert_eq!(others.iter().find(acts).map(|effect| format!("{effect:?}")), None);
}

#[test]
fn a_node_that_says_that_its_disk_is_old_is_fenced_although_nothing_depended_on_it() {
    let (mut state, mut commands) = (world().state, Vec::new());
    state.claims.retain(|key, _| key.node.as_str() != "n2");
    let mut node = core("n1", &state);
    let boot = incarnation("n2").boot;
    node.step(BEGAN, 0, Event::Reverted { node: "n2".into(), boot: "another".into(), why: "late".into() });
    let mut events = vec![leadership(), Event::Reverted { node: "n2".into(), boot, why: "its disk is old".into() }];
    for tick in 0..40 {
        for effect in node.step_all(BEGAN + Duration::from_millis(tick * 50), 1, std::mem::take(&mut events)) {
            let Effect::Propose { id, commands: proposed, .. } = effect else { continue };
            let index = LogIndex(state.index.0 + 1);
            let (answers, _) = state.apply(index, &Entry { at_ms: 0, commands: proposed.clone() });
            commands.extend(proposed.into_iter().zip(answers.clone()));
            events.push(Event::Committed(Arc::new(state.clone())));
            events.push(Event::Answered { id, result: Ok(Applied { index, answers }) });
        }
        events.push(Event::Tick);
    }
    let condemned = commands.iter().filter(|(command, _)| matches!(command, Command::Condemn { .. }));
    assert_eq!(condemned.map(|(_, answer)| answer.clone()).collect::<Vec<_>>(), [Ok(())], "once, and no other boot");
    assert_eq!(state.nodes["n2"].membership, Membership::Suspect);
    assert!(!state.is_probed(&"db".into(), &"n2".into()), "what it said counts no more");
    let fences = |command: &Command| matches!(command, Command::FenceStart { node, .. } if node.as_str() == "n2");
    assert!(commands.iter().any(|(command, answer)| fences(command) && answer.is_ok()), "{commands:#?}");
}
