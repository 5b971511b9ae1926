//! The id of a plan, a short string. A push can pass it to demand exactly the plan that the user has reviewed.
//!
//! The id consists of short digests of the target commit, the manifests and the state of the cluster:
//! `TTTTTTTT-MMMMMMMM-SSSSSSSS`. Each input has its own part, so that a refusal can say which of them changed. The id
//! is neither secret nor a signature: it only protects users from surprises, not the cluster from attackers.

use crate::{Cluster, Digest, Revision, Scoring, Spec};
use std::fmt;
use std::str::FromStr;

/// The first four bytes of a SHA-256 digest. Two different inputs collide with a chance of one in four billion.
type ShortDigest = [u8; 4];

/// A plan's id: one digest for each input of the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PlanId {
    target: ShortDigest,
    manifests: ShortDigest,
    cluster_state: ShortDigest,
}

/// The input that changed after a plan was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangedPlanInput {
    Target,
    Manifests,
    Cluster,
}

impl fmt::Display for ChangedPlanInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Target => "another commit was pushed after the plan was made",
            Self::Manifests => "the pushed manifests differ from the planned ones (are all changes committed?)",
            Self::Cluster => "the cluster state changed (running services, online nodes or overrides)",
        })
    }
}

impl PlanId {
    /// Computes the id of a plan from its inputs. `cluster_state` is the serialized form of everything in the state
    /// that can influence a plan.
    pub fn compute(target: Option<&Revision>, spec: &Spec, cluster_state: &[u8]) -> Self {
        let target = short_digest(target.map_or("", Revision::as_str).as_bytes());
        Self { target, manifests: short_digest(&serialize_manifests(spec)), cluster_state: short_digest(cluster_state) }
    }

    /// The id if the manifests change `scoring`. Version 0.3 leaves that field out, and its ids must stay valid in a
    /// cluster that merely has it set.
    pub fn with_changed_scoring(self, scoring: Scoring) -> Self {
        let mut bytes = self.manifests.to_vec();
        append(&mut bytes, &scoring);
        Self { manifests: short_digest(&bytes), ..self }
    }

    /// The first input that differs between this plan and the plan made now. Returns `None` if all inputs are equal.
    pub fn first_changed_input(&self, current: &Self) -> Option<ChangedPlanInput> {
        if self.target != current.target {
            return Some(ChangedPlanInput::Target);
        }
        if self.manifests != current.manifests {
            return Some(ChangedPlanInput::Manifests);
        }
        (self.cluster_state != current.cluster_state).then_some(ChangedPlanInput::Cluster)
    }
}

impl fmt::Display for PlanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [target, manifests, cluster_state] =
            [self.target, self.manifests, self.cluster_state].map(u32::from_be_bytes);
        write!(f, "{target:08x}-{manifests:08x}-{cluster_state:08x}")
    }
}

impl FromStr for PlanId {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        match text.split('-').collect::<Vec<_>>().as_slice() {
            [target, manifests, cluster_state] => Ok(Self {
                target: parse_short_digest(target)?,
                manifests: parse_short_digest(manifests)?,
                cluster_state: parse_short_digest(cluster_state)?,
            }),
            _ => Err(()),
        }
    }
}

impl serde::Serialize for PlanId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for PlanId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(|()| serde::de::Error::custom(format!("`{text}` is not a plan id")))
    }
}

/// Everything in a spec that can influence a plan. A newer field is appended only if it is set, so that nodes of
/// different versions compute the same id. The patterns have no `..`, so that a new field is not forgotten.
fn serialize_manifests(spec: &Spec) -> Vec<u8> {
    let Spec {
        cluster,
        depths,
        files,
        guests,
        volumes,
        updates,
        min_healthy_times,
        balancing,
        stateless,
        // The spec's own serialization has the other fields.
        nodes: _,
        devices: _,
        resources: _,
        groups: _,
        clones: _,
        bundles: _,
        orders: _,
        colocations: _,
        locations: _,
        tickets: _,
        origins: _,
        agents: _,
    } = spec;
    let Cluster {
        pair,
        notify,
        tls,
        ping,
        devices_without_saved_memory,
        // See `with_changed_scoring`.
        scoring: _,
        // These are serialized with the spec.
        name: _,
        detection: _,
        fencing: _,
        quorum_loss: _,
        join_grace: _,
        max_removals: _,
        symmetric: _,
        source: _,
        placement: _,
        watchdog: _,
        survive: _,
        signatures: _,
        confirmation: _,
        change_windows: _,
        drift_policy: _,
    } = cluster;

    let mut bytes = Vec::new();
    // Line numbers do not change a plan. Metadata of agents is left out too, because it depends on the machine that
    // reads the manifests.
    append(&mut bytes, &Spec { origins: Default::default(), agents: Default::default(), ..spec.clone() });
    if !depths.is_empty() {
        append(&mut bytes, depths);
    }
    bytes.extend(files.sets.values().flat_map(|file_set| file_set.inputs_digest.0));
    if !guests.all.is_empty() {
        append(&mut bytes, guests);
    }
    if spec.setting_of_level_4().is_some() || pair.is_some() {
        append(&mut bytes, &(updates, balancing, pair, notify, tls));
    }
    if !ping.is_empty() || !devices_without_saved_memory.is_empty() {
        append(&mut bytes, &(ping, devices_without_saved_memory));
    }
    if !volumes.is_empty() {
        append(&mut bytes, volumes);
    }
    if !min_healthy_times.is_empty() {
        append(&mut bytes, min_healthy_times);
    }
    if !stateless.is_empty() {
        append(&mut bytes, stateless);
    }
    bytes
}

fn append(bytes: &mut Vec<u8>, value: &impl serde::Serialize) {
    bytes.extend(postcard::to_vec(value).expect("plain data always serialises"));
}

fn short_digest(bytes: &[u8]) -> ShortDigest {
    let [a, b, c, d, ..] = Digest::of(bytes).0;
    [a, b, c, d]
}

/// Reads one part of an id: eight lower-case hex digits.
fn parse_short_digest(text: &str) -> Result<ShortDigest, ()> {
    if text.len() != 8 || !text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
        return Err(());
    }
    u32::from_str_radix(text, 16).map(u32::to_be_bytes).map_err(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_round_trips_and_names_the_changed_input() {
        let id = PlanId { target: [0, 1, 2, 3], manifests: [255, 0, 0, 1], cluster_state: [9; 4] };
        assert_eq!(id.to_string(), "00010203-ff000001-09090909");
        assert_eq!(id.to_string().parse(), Ok(id));
        for invalid_id in
            ["", "00010203-ff000001", "00010203-ff000001-0909090", "00010203-ff000001-+9090909", "0-0-0-0"]
        {
            assert_eq!(PlanId::from_str(invalid_id), Err(()), "{invalid_id}");
        }
        assert_eq!(id.first_changed_input(&id), None);
        assert_eq!(id.first_changed_input(&PlanId { cluster_state: [8; 4], ..id }), Some(ChangedPlanInput::Cluster));
        assert_eq!(
            id.first_changed_input(&PlanId { cluster_state: [8; 4], manifests: [1; 4], ..id }),
            Some(ChangedPlanInput::Manifests)
        );
        assert_eq!(
            id.first_changed_input(&PlanId { target: [1; 4], manifests: [1; 4], ..id }),
            Some(ChangedPlanInput::Target)
        );
    }
}
