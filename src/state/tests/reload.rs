//! Reload: a claim pins the new definition only after the agent has applied the new parameters.

use super::*;

fn reloadable_traits() -> AgentTraits {
    let params = ["size".to_owned()].into();
    AgentTraits { unique: BTreeMap::new(), reload: Some(ReloadSupport { legacy: false, params }) }
}

/// `db` runs on n1, and its agent can apply a change of `size` without a restart.
pub fn reloadable_cluster() -> StateFixture {
    let mut case = StateFixture::new();
    case.state.feature_level = 2;
    let agent = case.world.resource_mut("db").agent.clone();
    case.world.spec.agents.insert(agent, reloadable_traits());
    case.push("2");
    case.run("db@n1");
    case
}

impl StateFixture {
    pub fn change_param(&mut self, revision: &str, param: &str) {
        self.world.resource_mut("db").params.insert(param.into(), revision.into());
        self.push(revision);
    }

    fn pinned_size(&self) -> Option<&str> {
        self.state.definitions[&self.claim_at("db@n1").definition].resource.params.get("size").map(String::as_str)
    }
}

#[test]
fn the_new_definition_is_pinned_only_after_a_reload_that_succeeded() {
    let mut case = reloadable_cluster();
    assert!(case.advance("db@n1", Phase::Reloading).is_err(), "nothing has changed");
    case.change_param("3", "size");
    let epoch = case.claim_at("db@n1").epoch;
    case.advance("db@n1", Phase::Reloading).unwrap();
    assert_eq!(case.pinned_size(), None);
    assert_eq!(case.state.reloading_definition(&claim_key("db@n1")).unwrap().resource.params["size"], "3");
    // Another push arrives during the reload. The claim must pin the definition with which the reload began.
    case.change_param("4", "size");
    case.report("db@n1", ActionKind::Reload, 0).unwrap();
    assert_eq!(
        (case.pinned_size(), case.claim_at("db@n1").phase, case.claim_at("db@n1").epoch),
        (Some("3"), Phase::Running, epoch)
    );
    assert!(case.state.reloads.is_empty());
    case.advance("db@n1", Phase::Reloading).unwrap();
    case.report("db@n1", ActionKind::Reload, 0).unwrap();
    assert_eq!(case.pinned_size(), Some("4"));
}

#[test]
fn a_reload_that_fails_or_is_given_up_leaves_the_old_definition_for_the_stop() {
    let mut case = reloadable_cluster();
    case.change_param("3", "size");
    case.advance("db@n1", Phase::Reloading).unwrap();
    let mut stopped = StateFixture { state: case.state.clone(), world: case.world.clone() };
    case.report("db@n1", ActionKind::Reload, 1).unwrap();
    assert!(case.claim_at("db@n1").failure.is_some() && case.pinned_size().is_none());
    case.stop("db@n1");
    case.probe_all();
    case.run("db@n1");
    assert_eq!(case.pinned_size(), Some("3"), "the start after it has the new one");

    stopped.advance("db@n1", Phase::Stopping).unwrap();
    assert!(stopped.state.reloads.is_empty() && stopped.pinned_size().is_none());
    assert!(stopped.report("db@n1", ActionKind::Reload, 0).is_err(), "too late");
}

#[test]
fn a_change_that_the_agent_cannot_reload_is_never_reloaded() {
    let mut case = reloadable_cluster();
    case.change_param("3", "state");
    assert!(matches!(case.advance("db@n1", Phase::Reloading), Err(Refusal::NotAllowed { .. })));
    let mut case = reloadable_cluster();
    case.change_param("3", "size");
    case.state.feature_level = 1;
    assert!(case.advance("db@n1", Phase::Reloading).is_err(), "not every node knows how");
    case.change_param("4", "size");
    case.state.feature_level = 2;
    assert!(case.state.spec().unwrap().agents.is_empty(), "old replicas did not keep what was known of agents");
    assert!(case.advance("db@n1", Phase::Reloading).is_err());
}

#[test]
fn a_daemon_that_was_killed_in_the_middle_finds_its_reload_again() {
    let mut case = reloadable_cluster();
    case.change_param("3", "size");
    case.advance("db@n1", Phase::Reloading).unwrap();
    case.apply_ok(StateFixture::latest_join_command("n1", 1, 2));
    assert_eq!(case.claim_at("db@n1").phase, Phase::Reloading);
    assert!(case.state.reloading_definition(&claim_key("db@n1")).is_some() && case.pinned_size().is_none());
    case.report("db@n1", ActionKind::Reload, 0).unwrap();
    assert_eq!(case.pinned_size(), Some("3"));
}
