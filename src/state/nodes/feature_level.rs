//! Raises the feature level, which says which stored formats and rules all nodes use.
//!
//! The level never falls, and an older version cannot join above its own level. So only a new cluster raises it by
//! itself, and every other one waits for `hafen upgrade --finish`.

use crate::apply::ApplyContext;
use crate::{EventKind, FEATURE_LEVEL, Feature, Refusal, State};

/// Every released version has raised a new cluster at least to this level.
const FIRST_RELEASED_FEATURE_LEVEL: u32 = 2;

/// Says that a feature needs a higher feature level than the cluster has, and how to raise it.
pub fn needs_finished_upgrade(feature: &str) -> String {
    format!("{feature} needs this version of hafen on every node: upgrade them, then run `hafen upgrade --finish`")
}

impl State {
    /// Whether the feature level has never been raised.
    pub fn is_new_cluster(&self) -> bool {
        self.feature_level < FIRST_RELEASED_FEATURE_LEVEL
    }

    /// The highest level that this program and the programs of all nodes support.
    pub fn supported_feature_level(&self) -> u32 {
        self.nodes.values().map(|node| node.feature_level).min().unwrap_or_default().min(FEATURE_LEVEL)
    }

    pub(crate) fn apply_raise_feature_level(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        new_level: u32,
    ) -> Result<(), Refusal> {
        if new_level <= self.feature_level {
            return Err(Refusal::NothingToDo);
        }
        if new_level > FEATURE_LEVEL {
            return Err(Refusal::NotAllowed {
                reason: format!("this version of hafen does not support feature level {new_level}"),
            });
        }
        if let Some((node_name, _)) = self.nodes.iter().find(|(_, node)| node.feature_level < new_level) {
            return Err(Refusal::NotAllowed {
                reason: format!("{node_name} does not support feature level {new_level} yet"),
            });
        }
        if !self.is_new_cluster() {
            let text = format!("the upgrade is finished: the feature level is now {new_level}");
            ctx.emit_event(EventKind::Override, None, None, text);
        }
        self.feature_level = new_level;
        if new_level >= Feature::ReplicaTracking.level()
            && let Some(spec) = self.spec().cloned()
        {
            self.reconcile_primary_records(&spec);
        }
        self.record_target_as_data_locations();
        Ok(())
    }
}
