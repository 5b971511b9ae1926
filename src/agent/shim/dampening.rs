//! Holds back changes of attributes (`attrd_updater --delay`), so that a short loss of a link moves no service.
//!
//! The first change of an attribute starts its delay. When the delay is over, the newest value is written. A change
//! back to the stored value cancels the delay. This module has no timer: the caller waits for the delay to end.

use hafen_model::{NodeId, duration};
use std::collections::BTreeMap;
use std::time::Duration;

/// Identifies a node attribute: the node, and the attribute's name.
type NodeAttributeKey = (NodeId, String);

#[derive(Debug, Default)]
pub struct Dampening {
    /// The delayed change of each attribute: the id of its delay, and the newest value. A value of None deletes the
    /// attribute.
    pending_changes: BTreeMap<NodeAttributeKey, (u64, Option<String>)>,
    last_delay_id: u64,
}

/// When the caller must write a changed attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttributeWriteTiming {
    Now,
    /// Wait for the delay, and then call [`Dampening::take_value_after_delay`] with this delay id.
    Later(u64),
    /// Nothing is to be done: the attribute has this value already, or a running delay will write it.
    Skip,
}

impl Dampening {
    /// Decides when a change from `current_value` to `new_value` is written. The first value of an attribute is written
    /// at once, because placement rules exclude a node that lacks the attribute.
    pub fn on_change(
        &mut self,
        key: &NodeAttributeKey,
        current_value: Option<&str>,
        new_value: Option<&str>,
        delay: Duration,
    ) -> AttributeWriteTiming {
        let pending_delay_id = self.pending_changes.remove(key).map(|(delay_id, _)| delay_id);
        if new_value == current_value {
            return AttributeWriteTiming::Skip;
        }
        if delay.is_zero() || current_value.is_none() {
            return AttributeWriteTiming::Now;
        }
        self.last_delay_id += 1;
        self.pending_changes
            .insert(key.clone(), (pending_delay_id.unwrap_or(self.last_delay_id), new_value.map(str::to_owned)));
        if pending_delay_id.is_some() {
            AttributeWriteTiming::Skip
        } else {
            AttributeWriteTiming::Later(self.last_delay_id)
        }
    }

    /// Removes and returns the value to write when a delay ends. Returns None if the change was cancelled in the
    /// meantime, and `Some(None)` if the attribute is to be deleted.
    pub fn take_value_after_delay(&mut self, key: &NodeAttributeKey, delay_id: u64) -> Option<Option<String>> {
        let (pending_delay_id, _) = self.pending_changes.get(key)?;
        if *pending_delay_id != delay_id {
            return None;
        }
        self.pending_changes.remove(key).map(|(_, value)| value)
    }

    /// The delayed value of an attribute, if there is one. `Some(None)` means that the attribute is to be deleted.
    pub fn pending_value(&self, key: &NodeAttributeKey) -> Option<Option<String>> {
        self.pending_changes.get(key).map(|(_, value)| value.clone())
    }
}

/// Reads a delay as Pacemaker writes it. A number without a unit is seconds.
pub(super) fn parse_delay(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    duration::parse(&text.replace("sec", "s").replace("min", "m")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_change_is_never_written_and_a_lasting_one_is() {
        let mut dampening = Dampening::default();
        let key = ("n1".into(), "pingd".into());
        let mut change = |current_value, new_value| {
            dampening.on_change(&key, current_value, Some(new_value), Duration::from_secs(5))
        };
        assert_eq!(change(None, "2"), AttributeWriteTiming::Now);
        let AttributeWriteTiming::Later(short_change) = change(Some("2"), "0") else { panic!("it does not wait") };
        assert_eq!(change(Some("2"), "2"), AttributeWriteTiming::Skip);
        let AttributeWriteTiming::Later(lasting_change) = change(Some("2"), "1") else { panic!("it does not wait") };
        assert_eq!(change(Some("2"), "0"), AttributeWriteTiming::Skip, "the delay does not begin anew");
        assert_eq!(dampening.take_value_after_delay(&key, short_change), None);
        assert_eq!(dampening.pending_value(&key), Some(Some("0".into())));
        assert_eq!(dampening.take_value_after_delay(&key, lasting_change), Some(Some("0".into())));
        assert_eq!(dampening.pending_value(&key), None);
    }
}
