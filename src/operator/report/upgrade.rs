//! Describes an upgrade that is not finished.

use hafen_state::State;

/// Whether the nodes that have joined run more than one version.
pub(super) fn do_versions_differ(state: &State) -> bool {
    let mut versions = state.nodes.values().map(|node| &node.version).filter(|version| !version.is_empty());
    versions.next().is_some_and(|first| versions.any(|version| version != first))
}

/// Reminds of `hafen upgrade --finish` once it would work.
pub fn unfinished_upgrade_warning(state: &State) -> Option<String> {
    if state.is_new_cluster() || state.supported_feature_level() <= state.feature_level {
        return None;
    }
    Some(
        "the upgrade is not finished: `hafen upgrade --finish` enables the new features, and rules out a downgrade"
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_state::FEATURE_LEVEL;
    use hafen_state::testing::TestCluster;

    #[test]
    fn versions_are_shown_until_the_last_node_is_upgraded_and_the_reminder_from_then_on() {
        let mut state = TestCluster::new(&["n1", "n2"]).state;
        state.feature_level = FEATURE_LEVEL - 1;
        for node in state.nodes.values_mut() {
            node.version = "old".into();
            node.feature_level = FEATURE_LEVEL - 1;
        }
        let notices = |state: &State| (do_versions_differ(state), unfinished_upgrade_warning(state).is_some());
        assert_eq!(notices(&state), (false, false));
        for (name, expected) in [("n1", (true, false)), ("n2", (false, true))] {
            let node = state.nodes.get_mut(name).unwrap();
            node.version = "new".into();
            node.feature_level = FEATURE_LEVEL;
            assert_eq!(notices(&state), expected, "after {name}");
        }
        state.feature_level = FEATURE_LEVEL;
        assert_eq!(notices(&state), (false, false));
    }
}
