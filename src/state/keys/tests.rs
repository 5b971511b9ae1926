//! Tests renewals against a model of daemons, each of which follows the log at its own pace.

use super::*;
use crate::storage::snapshot::{decode, encode};
use crate::tests::{StateFixture, incarnation};
use crate::{Command, FEATURE_LEVEL, StoredToken, StoredTokenRole};
use hafen_model::{SecretRef, found_by};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// What a daemon has stored and applied.
#[derive(Debug, Clone)]
struct Machine {
    boot_number: u64,
    key: Digest,
    next_key: Option<Digest>,
    keyring: Keyring,
    /// The position in `Model::states` up to which it has followed the log.
    position: usize,
}

struct Model {
    fixture: StateFixture,
    states: Vec<State>,
    machines: BTreeMap<NodeId, Machine>,
    /// Copies of disks, from the time at which their keys were still valid.
    stolen_disks: Vec<(NodeId, Machine)>,
    key_count: u8,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    FollowLog { node: usize, entry_count: usize },
    Renew,
    Replace { node: usize },
}

impl Model {
    fn new() -> Self {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        let mut model =
            Self { fixture, states: Vec::new(), machines: BTreeMap::new(), stolen_disks: Vec::new(), key_count: 0 };
        for node in NODES {
            let key = Digest(model.new_key());
            model.propose(KeyCommand::Pin { node: node.into(), boot: incarnation(node, 1, 1).boot, key });
        }
        for node in NODES {
            model.start_machine(node, 1);
        }
        model
    }

    fn new_key(&mut self) -> [u8; 32] {
        self.key_count += 1;
        [self.key_count; 32]
    }

    fn commit(&mut self, command: Command) -> bool {
        let is_accepted = self.fixture.try_apply(command).is_ok();
        self.states.push(self.fixture.state.clone());
        is_accepted
    }

    fn propose(&mut self, command: KeyCommand) -> bool {
        self.commit(Command::Keys(command))
    }

    fn start_machine(&mut self, node: &str, boot_number: u64) {
        let state = &self.fixture.state;
        let (key, keyring) = (*state.keys.pin(&node.into()).unwrap(), state.keyring().unwrap());
        let machine = Machine { boot_number, key, next_key: None, keyring, position: self.states.len() - 1 };
        self.machines.insert(node.into(), machine);
    }

    /// Does what the daemon does with a state.
    fn follow_log(&mut self, name: &str, entry_count: usize) {
        let node = NodeId::from(name);
        let mut machine = self.machines[&node].clone();
        machine.position = machine.position.saturating_add(entry_count).min(self.states.len() - 1);
        let state = self.states[machine.position].clone();
        machine.keyring = state.keyring().unwrap();
        if let Some(next_key) = machine.next_key.take_if(|key| state.keys.key_in_use(&node) == Some(key)) {
            machine.key = next_key;
        }
        match state.key_task(&node) {
            Some(KeyTask::Offer) => {
                let key = *machine.next_key.get_or_insert_with(|| Digest(self.new_key()));
                let boot = incarnation(name, machine.boot_number, 1).boot;
                self.propose(KeyCommand::Offer { node: node.clone(), boot, key });
            }
            Some(KeyTask::Confirm) => {
                self.propose(KeyCommand::Confirm { node: node.clone(), seen_index: state.index });
            }
            None if state.needs_new_heartbeat_key() => {
                let key = HeartbeatKey::Renewed(self.new_key());
                self.propose(KeyCommand::RenewHeartbeatKey { key });
            }
            Some(KeyTask::Pin) | None => {}
        }
        self.machines.insert(node, machine);
    }

    fn admit(&mut self, name: &str) -> bool {
        let role = StoredTokenRole::Node;
        let token =
            StoredToken { secret_hash: Digest::default(), role, expires_ms: u64::MAX, by: "ann".into(), used_by: None };
        self.commit(Command::PutToken { id: 1, token });
        let key = Digest(self.new_key());
        self.propose(KeyCommand::Admit { token: 1, node: name.into(), addresses: Vec::new(), port: 7443, key })
    }

    fn replace(&mut self, name: &str) {
        let (node, old_machine) = self.machines.remove_entry(name).unwrap();
        let boot_number = old_machine.boot_number + 1;
        self.commit(Command::Leave { node: node.clone(), incarnation: incarnation(name, old_machine.boot_number, 1) });
        self.stolen_disks.push((node.clone(), old_machine));
        assert!(self.commit(Command::FreeNodeName { node }));
        assert!(self.admit(name));
        assert!(self.commit(StateFixture::latest_join_command(name, boot_number, 1)));
        self.start_machine(name, boot_number);
    }

    fn take_step(&mut self, step: Step) {
        match step {
            Step::FollowLog { node, entry_count } => self.follow_log(NODES[node], entry_count),
            Step::Renew => {
                if self.propose(KeyCommand::RenewNodeKeys { by: "ann".into() }) {
                    self.stolen_disks.extend(self.machines.clone());
                }
            }
            Step::Replace { node } => self.replace(NODES[node]),
        }
        self.check_members_accept_each_other();
        self.let_thieves_read_keyrings();
    }

    fn check_members_accept_each_other(&self) {
        for (sender_name, sender) in &self.machines {
            for (receiver_name, receiver) in &self.machines {
                let receiver_state = &self.states[receiver.position];
                let knows_machine = receiver_state.nodes[sender_name].incarnation
                    == incarnation(sender_name.as_str(), sender.boot_number, 1)
                    && receiver_state.admitted.contains_key(sender_name);
                if knows_machine {
                    assert!(
                        receiver.keyring.accepts(sender_name, &sender.key),
                        "{receiver_name} refuses {sender_name}"
                    );
                }
                let is_heard = receiver.keyring.heartbeat_keys.contains(&sender.keyring.heartbeat_keys[0]);
                assert!(is_heard, "{receiver_name} does not hear {sender_name}");
            }
        }
    }

    /// Any member that still accepts a stolen key may become the leader, and send its holder the whole log.
    fn let_thieves_read_keyrings(&mut self) {
        for (name, disk) in &mut self.stolen_disks {
            if self.machines.values().any(|machine| machine.keyring.accepts(name, &disk.key)) {
                disk.keyring.heartbeat_keys.extend(self.fixture.state.keys.heartbeat_keys());
            }
        }
    }

    fn finish_renewals(&mut self) {
        for _ in 0..20 {
            for node in 0..NODES.len() {
                self.take_step(Step::FollowLog { node, entry_count: usize::MAX });
            }
        }
        assert!(!self.fixture.state.keys.is_renewing());
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let entry_count = prop_oneof![1..3_usize, Just(usize::MAX)];
    prop_oneof![
        12 => (0..NODES.len(), entry_count).prop_map(|(node, entry_count)| Step::FollowLog { node, entry_count }),
        1 => Just(Step::Renew),
        1 => (0..NODES.len()).prop_map(|node| Step::Replace { node }),
    ]
}

#[test]
fn members_always_accept_each_other_and_no_stolen_key_works_in_the_end() {
    let config = Config { cases: 128, failure_persistence: None, max_shrink_iters: 200, ..Config::default() };
    let result = TestRunner::new(config).run(&prop::collection::vec(any_step(), 0..40), |steps| {
        let mut model = Model::new();
        for step in steps {
            model.take_step(step);
        }
        model.finish_renewals();
        for machine in model.machines.values() {
            for (name, disk) in &model.stolen_disks {
                prop_assert!(!machine.keyring.accepts(name, &disk.key));
                prop_assert!(
                    machine.keyring.heartbeat_keys.iter().all(|key| !disk.keyring.heartbeat_keys.contains(key))
                );
            }
        }
        Ok(())
    });
    result.unwrap();
}

found_by!(
    planted_new_key_used_at_once,
    NewKeyUsedAtOnce,
    members_always_accept_each_other_and_no_stolen_key_works_in_the_end
);
found_by!(
    planted_new_key_precedes_revocation,
    NewKeyPrecedesRevocation,
    members_always_accept_each_other_and_no_stolen_key_works_in_the_end
);

#[test]
fn a_node_that_is_off_delays_only_the_renewal_of_node_keys() {
    let mut model = Model::new();
    model.replace("n2");
    model.commit(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    assert!(!model.propose(KeyCommand::RenewNodeKeys { by: "ann".into() }));
    for name in ["n1", "n2"].repeat(6) {
        model.follow_log(name, usize::MAX);
    }
    let state = &model.fixture.state;
    assert!(!state.keys.is_renewing() && state.keys.heartbeat_key != HeartbeatKey::Initial);
    assert_eq!(decode(&encode(state)).unwrap().keys, state.keys);
}

#[test]
fn no_machine_that_has_never_started_keeps_its_key_through_a_renewal() {
    let mut model = Model::new();
    assert!(model.admit("n4"));
    model.take_step(Step::Renew);
    assert!(!model.fixture.state.admitted.contains_key("n4") && !model.admit("n4"));
    model.finish_renewals();
    assert!(model.admit("n4"));
}

#[test]
fn a_pinned_key_cannot_be_pinned_anew() {
    let mut model = Model::new();
    let boot = incarnation("n1", 1, 1).boot;
    assert!(!model.propose(KeyCommand::Pin { node: "n1".into(), boot, key: Digest::default() }));
}

#[test]
fn a_recovery_revokes_the_keys_of_the_excluded_nodes_and_keeps_the_one_that_they_know() {
    let mut model = Model::new();
    let known_key = model.machines["n1"].key;
    model.take_step(Step::Renew);
    model.follow_log("n1", usize::MAX);
    let (by, reason) = ("ann".to_owned(), "fire".to_owned());
    model.commit(Command::Recover { node: "n1".into(), generation: 1, nodes_off: vec!["n2".into()], by, reason });
    for _ in 0..5 {
        model.follow_log("n1", usize::MAX);
    }
    let keyring = &model.machines["n1"].keyring;
    assert_eq!((keyring.members.len(), model.machines["n1"].key), (1, known_key));
    assert!(!keyring.heartbeat_keys.contains(&HeartbeatKey::Initial));
}

#[test]
fn a_replacement_names_the_secrets_that_the_old_disk_could_read() {
    let mut model = Model::new();
    let secret = SecretRef::File { file: "/etc/db.password".into() };
    model.fixture.manifests.spec.resources.get_mut("db").unwrap().secrets.insert("password".into(), secret);
    model.fixture.push("2");
    let mut events = Vec::new();
    let mut ctx = ApplyContext { index: LogIndex(1), at_ms: 0, events: &mut events };
    model.fixture.state.report_exposed_secrets(&mut ctx, &"n3".into());
    assert!(events[0].text.contains("password of db"), "{}", events[0].text);
}
