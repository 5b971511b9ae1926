//! The invariants of the state hold for any commands in any order.

use super::*;
use crate::storage::snapshot::{decode, decode_entry, encode, encode_entry};
use proptest::prelude::*;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const KEYS: [&str; 9] =
    ["db@n1", "db@n2", "db@n3", "web@n1", "web@n2", "drbd:0@n1", "drbd:1@n2", "drbd:0@n3", "drbd:1@n1"];
const PHASES: [Phase; 8] = [
    Phase::Stopping,
    Phase::Stopping,
    Phase::Promoting,
    Phase::Demoting,
    Phase::Running,
    Phase::Starting,
    Phase::Reloading,
    Phase::Reloading,
];
const READINGS: [MonitorResult; 7] = [
    MonitorResult::Stopped,
    MonitorResult::Running,
    MonitorResult::RunningPromoted,
    MonitorResult::NotInstalled,
    MonitorResult::Failed,
    MonitorResult::FailedPromoted,
    MonitorResult::Unknown,
];
const ACTIONS: [ActionKind; 10] = [
    ActionKind::Reload,
    ActionKind::Notify,
    ActionKind::Start,
    ActionKind::Start,
    ActionKind::Monitor,
    ActionKind::Stop,
    ActionKind::Promote,
    ActionKind::Demote,
    ActionKind::Probe,
    ActionKind::MigrateTo,
];

/// A random command. Most fit the state, and some have an epoch, boot or leader that does not.
fn random_command(fixture: &mut StateFixture, rolls: [u16; 5]) -> Command {
    let [kind_roll, subject_roll, variant_roll, value_roll, fault_roll] = rolls.map(usize::from);
    let state = &fixture.state;
    let node = NODES[subject_roll % 3];
    let key_text = KEYS[subject_roll % KEYS.len()];
    let key = match state.claims.keys().nth(subject_roll % state.claims.len().max(1)) {
        Some(claimed_key) if fault_roll % 3 != 0 => claimed_key.clone(),
        _ => claim_key(key_text),
    };
    let claim = state.claims.get(&key);
    let epoch =
        Epoch(claim.map_or(state.last_epoch.0, |claim| claim.epoch.0) + u64::from(fault_roll.is_multiple_of(16)));
    let incarnation_of = |node: &str| {
        state.nodes.get(node).map_or_else(|| incarnation(node, 1, 1), |node_state| node_state.incarnation.clone())
    };
    let mut claim_holder = claim.map_or_else(|| incarnation_of(key.node.as_str()), |claim| claim.incarnation.clone());
    claim_holder.counter += u64::from(fault_roll.is_multiple_of(17));
    let leader = if fault_roll.is_multiple_of(13) { incarnation_of("n3") } else { fixture.leader() };
    let began_at = LogIndex(state.index.0.saturating_sub((fault_roll % 5) as u64 / 3));
    match kind_roll % 30 {
        0..=2 => {
            let is_promoted = key_text.starts_with("drbd") && variant_roll % 2 == 0;
            let role = if is_promoted { Role::Promoted } else { Role::Started };
            let changes = vec![AssignmentChange {
                instance: super::claim_key(key_text).instance,
                to: (variant_roll % 7 != 0).then(|| AssignedPlacement {
                    node: super::claim_key(key_text).node,
                    role,
                    reason: Reason::Placed,
                    after: Vec::new(),
                    after_promote: Vec::new(),
                }),
            }];
            match fault_roll % 3 {
                0 => Command::Assign { leader, changes },
                _ => Command::AssignIfCurrent { leader, seen_index: began_at, changes },
            }
        }
        3..=6 => {
            let key = super::claim_key(key_text);
            let incarnation = incarnation_of(key.node.as_str());
            let assignment = state.assignment.get(&key.instance).map_or(LogIndex(0), |assigned| assigned.index);
            Command::Claim { key, incarnation, assignment }
        }
        7..=9 => {
            let next_phase = PHASES[variant_roll % PHASES.len()];
            match fault_roll % 3 {
                0 => Command::Advance { key, epoch, incarnation: claim_holder, to: next_phase },
                _ => Command::AdvanceIfCurrent {
                    key,
                    epoch,
                    incarnation: claim_holder,
                    seen_index: began_at,
                    to: next_phase,
                },
            }
        }
        10 => Command::Release { key, epoch, incarnation: claim_holder },
        11..=13 => Command::Report(OperationReport {
            key,
            epoch,
            incarnation: claim_holder,
            action: ACTIONS[variant_roll % ACTIONS.len()],
            status: [ExecStatus::Exited(0), ExecStatus::Exited(1), ExecStatus::TimedOut, ExecStatus::Failed]
                [value_roll % 4],
            reading: Some(READINGS[value_roll % READINGS.len()]),
            began: began_at,
            duration_ms: 1,
            text: String::new(),
        }),
        14..=16 => Command::Probe(ProbeReport {
            resource: ["db", "web", "drbd"][variant_roll % 3].into(),
            node: node.into(),
            incarnation: incarnation_of(node),
            identity: state
                .current_identity_digest(&["db", "web", "drbd"][variant_roll % 3].into())
                .unwrap_or_default(),
            reading: if value_roll % 4 == 0 { READINGS[value_roll % READINGS.len()] } else { MonitorResult::Stopped },
            began: began_at,
            text: String::new(),
        }),
        17 => {
            let current_incarnation = incarnation_of(node);
            let boot: u64 = current_incarnation
                .boot
                .as_str()
                .rsplit('b')
                .next()
                .and_then(|digits| digits.parse().ok())
                .unwrap_or(1);
            match variant_roll % 4 {
                0 => StateFixture::latest_join_command(node, boot + 1, 1),
                1 => StateFixture::latest_join_command(node, boot.saturating_sub(1), 9),
                _ => StateFixture::latest_join_command(
                    node,
                    boot,
                    current_incarnation.counter + (variant_roll % 3) as u64,
                ),
            }
        }
        18 => Command::Suspect { leader, node: node.into(), boot: incarnation_of(node).boot, reason: "silent".into() },
        19 if [node, NODES[variant_roll % 3]].iter().all(|name| state.nodes.contains_key(*name)) => {
            fixture.fence_command(node, NODES[variant_roll % 3])
        }
        19 => Command::RemoveNode { node: node.into() },
        20 => {
            let newest_attempt = state.attempts.iter().next_back();
            let (attempt, executor) = newest_attempt
                .map_or((AttemptId(1), claim_holder), |(id, last_attempt)| (*id, last_attempt.executor.clone()));
            let outcomes = [FenceOutcome::Off, FenceOutcome::Failed("no".into()), FenceOutcome::Off];
            match variant_roll % 4 {
                3 => Command::SwitchedOn { attempt, executor, error: None },
                other => Command::FenceResult { attempt, executor, outcome: outcomes[other].clone() },
            }
        }
        21 => match variant_roll % 6 {
            5 => Command::Rebooted { leader, node: node.into(), boot: incarnation_of(node).boot },
            0 => Command::ClearSuspicion {
                leader,
                node: node.into(),
                boot: incarnation_of(node).boot,
                number: (value_roll % 4) as u64,
            },
            1 => {
                let by = "ann".to_owned();
                let reason = "off".to_owned();
                Command::ConfirmOff { node: node.into(), boot: incarnation_of(node).boot, by, reason }
            }
            2 => Command::Leave { node: node.into(), incarnation: incarnation_of(node) },
            3 => Command::RemoveNode { node: node.into() },
            _ => Command::LeaderStart {
                node: node.into(),
                incarnation: incarnation_of(node),
                term: (value_roll % 5) as u64,
            },
        },
        22 => match variant_roll % 4 {
            0 => Command::ClearFailures { resource: None, node: None, by: "ann".into() },
            1 => Command::Tick { leader, elapsed_ms: (value_roll * 40) as u64, wall_ms: (value_roll * 100) as u64 },
            2 => Command::SetOverride {
                scope: OverrideScope::Node(node.into()),
                kind: [OverrideKind::Drain, OverrideKind::Fence, OverrideKind::Shutdown][value_roll % 3].clone(),
                by: "ann".into(),
                reason: String::new(),
                expires_ms: (value_roll % 2 == 0).then_some(value_roll as u64 * 50),
            },
            _ => Command::ClearOverride { id: OverrideId((value_roll % 9) as u64), by: "ann".into() },
        },
        23 => upload_changed_spec(fixture, variant_roll, value_roll),
        24 | 25 => {
            let operation = ACTIONS[variant_roll % ACTIONS.len()];
            let node = key.node.clone();
            let incarnation = incarnation_of(node.as_str());
            let resource = key.instance.resource.clone();
            let keys = vec![key.clone(), super::claim_key(key_text)];
            let planned = vec![(operation, key)];
            Command::RequestNotification(CloneNotificationRequest {
                node,
                incarnation,
                resource,
                operation,
                keys,
                planned,
            })
        }
        _ => {
            let notice = state.notices.iter().nth(value_roll % state.notices.len().max(1));
            let stages = [CloneNotificationStage::Before, CloneNotificationStage::Doing, CloneNotificationStage::After];
            let (notification_id, stage) = notice
                .map_or((Epoch(1), stages[variant_roll % 3]), |(notification_id, notice)| {
                    (*notification_id, notice.stage)
                });
            let awaited_answer = notice.and_then(|(_, notice)| notice.awaited_answers.iter().next());
            let (key, epoch) = awaited_answer.map_or((key, epoch), |(key, epoch)| (key.clone(), *epoch));
            let incarnation = state.claims.get(&key).map_or(claim_holder, |claim| claim.incarnation.clone());
            if variant_roll % 5 == 0 {
                return Command::WithdrawNotification { notice: notification_id, key, incarnation };
            }
            let status = [ExecStatus::Exited(0), ExecStatus::TimedOut][variant_roll % 2];
            Command::Notified(CloneNotificationResult {
                notice: notification_id,
                stage,
                key,
                epoch,
                incarnation,
                status,
                text: String::new(),
            })
        }
    }
}

/// Uploads a changed spec at once, and returns the command that makes it the target.
fn upload_changed_spec(fixture: &mut StateFixture, variant_roll: usize, value_roll: usize) -> Command {
    match variant_roll % 4 {
        0 => _ = fixture.manifests.resource_mut("db").params.insert("size".into(), value_roll.to_string()),
        1 => fixture.manifests.add_clone("ms", "drbd").max = Some(1 + (value_roll % 3) as u32),
        _ => {}
    }
    let clone = fixture.manifests.spec.clones.get_mut("ms").unwrap();
    clone.promotable = Some(Promotable { max: 1, per_node: 1 });
    let mut spec = fixture.manifests.spec.clone();
    if variant_roll % 4 == 2 {
        spec.resources.remove("web");
    }
    if variant_roll % 4 == 3 {
        spec.nodes.remove("n3");
    }
    let (digest, chunks) = spec_to_chunks(&spec);
    let total = chunks.len() as u32;
    for (notification_id, bytes) in chunks.into_iter().enumerate() {
        fixture.apply_ok(Command::SpecChunk { digest, number: notification_id as u32, total, bytes });
    }
    let parent = fixture.state.target.as_ref().map(|target| target.revision.clone());
    Command::SetTarget {
        revision: Revision::new(format!("r{}", fixture.state.index)),
        parent,
        spec: digest,
        by: "a".into(),
    }
}

/// Whether this command may end this claim, judged from the command alone.
fn may_end_claim(command: &Command, key: &ClaimKey, claim: &Claim, state_before: &State) -> bool {
    match command {
        Command::Release { key: released, epoch, incarnation } => {
            released == key
                && *epoch == claim.epoch
                && *incarnation == claim.incarnation
                && claim.phase == Phase::Stopping
        }
        Command::Rebooted { node, boot, .. } => *node == key.node && *boot == claim.incarnation.boot,
        Command::FenceResult { attempt, outcome, .. } => {
            let attempt = &state_before.attempts[attempt];
            *outcome == FenceOutcome::Off && attempt.node == key.node && attempt.boot == claim.incarnation.boot
        }
        Command::ConfirmOff { node, boot, .. } => *node == key.node && *boot == claim.incarnation.boot,
        _ => false,
    }
}

/// Whether this command may push a resource over its limits: a probe can find a running instance, and git can lower a
/// limit.
fn may_exceed_limits(command: &Command) -> bool {
    matches!(command, Command::Probe(_) | Command::SetTarget { .. } | Command::Report(_))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_whatever_is_proposed(rolls in prop::collection::vec(any::<[u16; 5]>(), 1..160), snapshot_step in 0..160_usize) {
        let mut fixture = super::notices::notifying_cluster();
        let agent = fixture.manifests.resource_mut("db").agent.clone();
        let reload = Some(ReloadSupport { uses_legacy_action: false, params: ["size".to_owned()].into() });
        fixture.manifests.spec.agents.insert(agent, AgentTraits { unique: BTreeMap::new(), reload });
        fixture.push("3");
        let mut second_node_state = decode(&encode(&fixture.state)).unwrap();
        let mut seen_epochs: std::collections::BTreeSet<Epoch> = Default::default();
        for (step, rolls) in rolls.into_iter().enumerate() {
            let previous_index = fixture.state.index;
            let command = random_command(&mut fixture, rolls);
            if fixture.state.index != previous_index {
                // `random_command` has uploaded the chunks of a spec in the meantime.
                second_node_state = fixture.state.clone();
            }
            let state_before = fixture.state.clone();
            // `try_apply` checks that a refused command changes nothing.
            let result = fixture.try_apply(command.clone());
            let state_after = &fixture.state;

            for (key, claim) in &state_after.claims {
                let is_new = state_before.claims.get(key).is_none_or(|previous_claim| previous_claim.epoch != claim.epoch);
                prop_assert!(!is_new || seen_epochs.insert(claim.epoch), "epoch {} repeats", claim.epoch);
                let node = &state_after.nodes[&key.node];
                prop_assert!(!node.fenced_boots.contains(&claim.incarnation.boot), "{key} held by a burnt boot");
                prop_assert_eq!(&node.incarnation, &claim.incarnation);
                prop_assert!(state_after.definitions.contains_key(&claim.definition));
                let reloading_digest = state_after.reloads.get(key);
                prop_assert!(reloading_digest.is_none_or(|digest| state_after.definitions.contains_key(digest)));
                prop_assert_eq!(reloading_digest.is_some(), claim.phase == Phase::Reloading);
            }
            for (key, claim) in &state_before.claims {
                let is_kept = state_after.claims.get(key).is_some_and(|current_claim| current_claim.epoch == claim.epoch);
                prop_assert!(is_kept || may_end_claim(&command, key, claim, &state_before), "{key} ended by {command:?}");
            }
            let mut announced_operations = std::collections::BTreeSet::new();
            for notice in state_after.notices.values() {
                prop_assert!(!notice.members.is_empty());
                prop_assert!((notice.stage == CloneNotificationStage::Doing) == notice.awaited_answers.is_empty(), "{notice:?}");
                for (key, epoch) in &notice.awaited_answers {
                    let claim = state_after.claims.get(key);
                    prop_assert!(claim.is_some_and(|claim| claim.epoch == *epoch && claim.is_running()), "{key} cannot answer");
                    prop_assert_eq!(state_after.nodes[&key.node].membership, Membership::Online);
                }
                for (key, member) in notice.members.iter().filter(|(_, progress)| matches!(progress, NotifiedOperationProgress::Pending(_))) {
                    prop_assert!(announced_operations.insert((notice.operation, key.clone())), "{key} {member:?} is announced twice");
                }
            }
            for node in state_after.nodes.values() {
                prop_assert!(!node.fenced_boots.contains(&node.incarnation.boot)
                    || matches!(node.membership, Membership::Fenced));
            }
            for resource in ["db", "web", "drbd"].map(ResourceId::from) {
                let limit_exceeded_before = state_before.exceeded_limit(&resource);
                if state_after.exceeded_limit(&resource).is_some() && limit_exceeded_before.is_none() {
                    prop_assert!(may_exceed_limits(&command), "{resource} beyond its limits by {command:?}");
                }
                if limit_exceeded_before.is_some() && let Command::Claim { key, .. } = &command {
                    prop_assert!(result.is_err() || key.instance.resource != resource);
                }
            }
            if step == snapshot_step {
                second_node_state = decode(&encode(&second_node_state)).unwrap();
            }
            let entry = Entry { at_ms: state_after.index.0 * 10, commands: vec![command] };
            let entry = decode_entry(&encode_entry(&entry)).unwrap();
            second_node_state.apply(state_after.index, &entry);
            prop_assert_eq!(encode(&second_node_state), encode(state_after));
        }
    }

    #[test]
    fn damaged_bytes_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        if let Some(first) = bytes.first_mut() {
            *first = 1 + *first % 2;
        }
        let _ = (decode(&bytes), decode_entry(&bytes));
    }
}
