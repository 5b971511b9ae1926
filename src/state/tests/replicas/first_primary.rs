//! Which replica may be promoted while no primary is on record.

use super::*;
use crate::{FirstPrimary, PrimaryRecord};
use hafen_model::{Database, DatabaseEngine, FileSetId};

/// Replicas of `drbd` run on n1 and n2, and the planner wants n1 to be the primary.
fn new_cluster(is_built_in: bool) -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    give_promote_if(&mut fixture.manifests.spec, "drbd");
    for file_set in Arc::make_mut(&mut fixture.manifests.spec.files).sets.values_mut() {
        file_set.replication.position = Some(vec!["launcher".into(), "position".into()]);
        file_set.database = is_built_in.then(|| Database {
            engine: DatabaseEngine::PostgreSQL,
            data_dir: "/srv/db".into(),
            port: 5432,
            settings_file: "/etc/db/settings.conf".into(),
        });
    }
    fixture.run("drbd:0@n1");
    fixture.run("drbd:1@n2");
    fixture.push("2");
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture
}

impl StateFixture {
    fn answer(&mut self, node: &str, position: Option<u64>) {
        let began = self.state.index;
        self.apply_ok(Command::ReportPosition { resource: "drbd".into(), node: node.into(), began, position });
    }

    fn promotable_nodes(&self) -> Vec<&'static str> {
        let spec = self.state.spec().unwrap();
        let may_promote = |node: &&str| !self.state.may_lack_writes(spec, &"drbd".into(), &(*node).into());
        ["n1", "n2"].into_iter().filter(may_promote).collect()
    }
}

#[test]
fn the_first_promotion_waits_for_every_replica_and_goes_to_the_most_data() {
    for (is_built_in, positions, expected) in [
        (false, [0, 0], vec!["n1", "n2"]),
        (false, [7, 7], vec!["n1", "n2"]),
        (false, [8, 7], vec!["n1"]),
        (false, [0, 100], vec!["n2"]),
        (false, [1, 100], vec![]),
        (true, [0, 0], vec!["n1", "n2"]),
        (true, [1, 0], vec!["n1"]),
        (true, [0, 1], vec!["n2"]),
        (true, [1, 1], vec![]),
    ] {
        let mut fixture = new_cluster(is_built_in);
        fixture.answer("n1", Some(positions[0]));
        assert!(fixture.advance("drbd:0@n1", Phase::Promoting).is_err(), "n2 has not answered");
        fixture.answer("n2", Some(positions[1]));
        assert_eq!(fixture.promotable_nodes(), expected, "{positions:?}");
        assert_eq!(fixture.advance("drbd:0@n1", Phase::Promoting).is_ok(), expected.contains(&"n1"), "{positions:?}");
    }
}

hafen_model::found_by!(
    planted_first_primary,
    FirstPrimaryIsGuessed,
    the_first_promotion_waits_for_every_replica_and_goes_to_the_most_data
);

#[test]
fn a_node_without_an_answer_is_awaited() {
    for is_lost in [false, true] {
        for (is_built_in, position) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
            let mut fixture = new_cluster(is_built_in);
            fixture.answer("n1", Some(position));
            if is_lost {
                fixture.fence_off("n2");
            } else {
                fixture.answer("n2", None);
            }
            assert_eq!(fixture.promotable_nodes(), [""; 0]);
        }
    }
}

#[test]
fn a_users_command_that_fails_everywhere_means_no_data_if_it_has_run_everywhere() {
    let mut fixture = new_cluster(false);
    fixture.answer("n1", None);
    fixture.answer("n2", None);
    assert_eq!(fixture.promotable_nodes(), ["n1", "n2"]);
    fixture.fence_off("n2");
    assert_eq!(fixture.promotable_nodes(), [""; 0]);
}

#[test]
fn a_spare_node_does_not_delay_an_empty_database() {
    let mut fixture = new_cluster(true);
    for file_set in Arc::make_mut(&mut fixture.manifests.spec.files).sets.values_mut() {
        file_set.eligible_nodes.insert("n3".into(), Vec::new());
    }
    fixture.manifests.spec.clones.get_mut("ms").unwrap().max = Some(2);
    fixture.push("3");
    fixture.answer("n1", Some(0));
    fixture.answer("n2", Some(0));
    assert_eq!(fixture.state.first_primary(&"drbd".into()), Some(FirstPrimary::Any));
}

#[test]
fn an_operator_is_asked_if_no_replica_can_answer() {
    let mut fixture = new_cluster(true);
    fixture.answer("n1", None);
    fixture.answer("n2", None);
    let awaited = FirstPrimary::AwaitsNodes { candidate: "n1".into(), silent: ["n2".into()].into() };
    assert_eq!(fixture.state.first_primary(&"drbd".into()), Some(awaited));
}

#[test]
fn a_removed_database_forgets_its_primary_when_another_one_takes_its_data() {
    for (is_built_in, has_same_data) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut fixture = new_cluster(is_built_in);
        let record = PrimaryRecord { node: Some("n1".into()), ..PrimaryRecord::default() };
        fixture.state.primaries.insert("drbd".into(), record);
        let spec = &mut fixture.manifests.spec;
        let mut resource = spec.resources.remove("drbd").unwrap();
        spec.clones.remove("ms");
        let (_, mut file_set) = Arc::make_mut(&mut spec.files).sets.pop_first().unwrap();
        fixture.push("3");
        match &mut file_set.database {
            _ if has_same_data => {}
            Some(database) => database.data_dir = "/srv/other".into(),
            None => resource.agent = "systemd:other".parse().unwrap(),
        }
        let spec = &mut fixture.manifests.spec;
        spec.resources.insert("successor".into(), resource);
        Arc::make_mut(&mut spec.files).sets.insert(FileSetId::Resource("successor".into()), file_set);
        fixture.push("4");
        assert_eq!(fixture.state.primaries["drbd"].node.is_none(), has_same_data, "built in: {is_built_in}");
    }
}

#[test]
fn a_command_that_has_failed_can_still_answer() {
    let mut fixture = new_cluster(true);
    fixture.answer("n1", Some(1));
    fixture.answer("n2", None);
    let awaited = FirstPrimary::AwaitsNodes { candidate: "n1".into(), silent: ["n2".into()].into() };
    assert_eq!(fixture.state.first_primary(&"drbd".into()), Some(awaited));
    fixture.answer("n2", Some(0));
    assert_eq!(fixture.promotable_nodes(), ["n1"]);
}

#[test]
fn the_copy_that_an_operator_has_not_chosen_keeps_its_data() {
    for other_position in [Some(1), None] {
        let mut fixture = new_cluster(true);
        fixture.answer("n2", Some(1));
        fixture.answer("n1", other_position);
        fixture.apply_ok(accept_loss_command());
        assert_eq!(fixture.promotable_nodes(), ["n2"]);
        assert_eq!(fixture.state.primaries["drbd"].diverged, ["n1".into()].into());
    }
}

#[test]
fn an_unfinished_upgrade_promotes_as_the_previous_release_does() {
    let mut fixture = new_cluster(true);
    fixture.state.feature_level = 5;
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
}
