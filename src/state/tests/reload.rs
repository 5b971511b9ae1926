//! Reload: a claim refers to the new definition only after the agent has applied the new parameters.

use super::*;

fn reloadable_traits() -> AgentTraits {
    let params = ["size".to_owned()].into();
    AgentTraits { unique: BTreeMap::new(), reload: Some(ReloadSupport { uses_legacy_action: false, params }) }
}

/// `db` runs on n1, and its agent can apply a change of `size` without a restart.
pub fn reloadable_cluster() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 2;
    let agent = fixture.manifests.resource_mut("db").agent.clone();
    fixture.manifests.spec.agents.insert(agent, reloadable_traits());
    fixture.push("2");
    fixture.run("db@n1");
    fixture
}

impl StateFixture {
    pub fn change_param(&mut self, revision: &str, param: &str) {
        self.manifests.resource_mut("db").params.insert(param.into(), revision.into());
        self.push(revision);
    }

    fn claimed_size_param(&self) -> Option<&str> {
        self.state.definitions[&self.claim_at("db@n1").definition].resource.params.get("size").map(String::as_str)
    }
}

#[test]
fn a_claim_gets_the_new_definition_only_after_a_successful_reload() {
    let mut fixture = reloadable_cluster();
    assert!(fixture.advance("db@n1", Phase::Reloading).is_err(), "nothing has changed");
    fixture.change_param("3", "size");
    let epoch = fixture.claim_at("db@n1").epoch;
    fixture.advance("db@n1", Phase::Reloading).unwrap();
    assert_eq!(fixture.claimed_size_param(), None);
    assert_eq!(fixture.state.reloading_definition(&claim_key("db@n1")).unwrap().resource.params["size"], "3");
    // Another push arrives during the reload. The claim must get the definition with which the reload began.
    fixture.change_param("4", "size");
    fixture.report("db@n1", ActionKind::Reload, 0).unwrap();
    assert_eq!(
        (fixture.claimed_size_param(), fixture.claim_at("db@n1").phase, fixture.claim_at("db@n1").epoch),
        (Some("3"), Phase::Running, epoch)
    );
    assert!(fixture.state.reloads.is_empty());
    fixture.advance("db@n1", Phase::Reloading).unwrap();
    fixture.report("db@n1", ActionKind::Reload, 0).unwrap();
    assert_eq!(fixture.claimed_size_param(), Some("4"));
}

#[test]
fn a_reload_that_fails_or_is_given_up_leaves_the_old_definition_for_the_stop() {
    let mut fixture = reloadable_cluster();
    fixture.change_param("3", "size");
    fixture.advance("db@n1", Phase::Reloading).unwrap();
    let mut stopped_during_reload = StateFixture { state: fixture.state.clone(), manifests: fixture.manifests.clone() };
    fixture.report("db@n1", ActionKind::Reload, 1).unwrap();
    assert!(fixture.claim_at("db@n1").failure.is_some() && fixture.claimed_size_param().is_none());
    fixture.stop("db@n1");
    fixture.probe_all();
    fixture.run("db@n1");
    assert_eq!(fixture.claimed_size_param(), Some("3"), "the start after it has the new one");

    stopped_during_reload.advance("db@n1", Phase::Stopping).unwrap();
    assert!(stopped_during_reload.state.reloads.is_empty() && stopped_during_reload.claimed_size_param().is_none());
    assert!(stopped_during_reload.report("db@n1", ActionKind::Reload, 0).is_err(), "too late");
}

#[test]
fn a_change_that_the_agent_cannot_reload_is_never_reloaded() {
    let mut fixture = reloadable_cluster();
    fixture.change_param("3", "state");
    assert!(matches!(fixture.advance("db@n1", Phase::Reloading), Err(Refusal::NotAllowed { .. })));
    let mut fixture = reloadable_cluster();
    fixture.change_param("3", "size");
    fixture.state.feature_level = 1;
    assert!(fixture.advance("db@n1", Phase::Reloading).is_err(), "not every node knows how");
    fixture.change_param("4", "size");
    fixture.state.feature_level = 2;
    assert!(fixture.state.spec().unwrap().agents.is_empty(), "old replicas did not keep what was known of agents");
    assert!(fixture.advance("db@n1", Phase::Reloading).is_err());
}

#[test]
fn a_reload_continues_after_a_restart_of_the_daemon() {
    let mut fixture = reloadable_cluster();
    fixture.change_param("3", "size");
    fixture.advance("db@n1", Phase::Reloading).unwrap();
    fixture.apply_ok(StateFixture::latest_join_command("n1", 1, 2));
    assert_eq!(fixture.claim_at("db@n1").phase, Phase::Reloading);
    assert!(
        fixture.state.reloading_definition(&claim_key("db@n1")).is_some() && fixture.claimed_size_param().is_none()
    );
    fixture.report("db@n1", ActionKind::Reload, 0).unwrap();
    assert_eq!(fixture.claimed_size_param(), Some("3"));
}
