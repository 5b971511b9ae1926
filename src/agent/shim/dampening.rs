//! Holds back changes of attributes (`attrd_updater --delay`), so that a short loss of a link moves no service.
//!
//! The first change begins the delay. When that is over, the newest value is written. A change back to the written
//! value ends the delay. Pure: the caller does the waiting.

use hafen_model::{NodeId, duration};
use std::collections::BTreeMap;
use std::time::Duration;

/// An attribute of a node.
type Key = (NodeId, String);

#[derive(Debug, Default)]
pub struct Dampening {
    /// The number of each delay, and the newest value. None: the attribute is to be deleted.
    waiting: BTreeMap<Key, (u64, Option<String>)>,
    delays: u64,
}

/// When a change is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    Now,
    /// After the delay, call [`Dampening::due`] with this number.
    Later(u64),
    /// The value is written already, or an earlier delay will write it.
    Not,
}

impl Dampening {
    /// Takes a change from the `written` value to a `new` one. The first value does not wait, because rules exclude a
    /// node that has none.
    pub fn change(&mut self, key: &Key, written: Option<&str>, new: Option<&str>, delay: Duration) -> Write {
        let earlier = self.waiting.remove(key).map(|(number, _)| number);
        if new == written {
            return Write::Not;
        }
        if delay.is_zero() || written.is_none() {
            return Write::Now;
        }
        self.delays += 1;
        self.waiting.insert(key.clone(), (earlier.unwrap_or(self.delays), new.map(str::to_owned)));
        if earlier.is_some() { Write::Not } else { Write::Later(self.delays) }
    }

    /// What to write at the end of a delay. None: the change was taken back.
    pub fn due(&mut self, key: &Key, number: u64) -> Option<Option<String>> {
        self.waiting.get(key).filter(|(waits, _)| *waits == number)?;
        self.waiting.remove(key).map(|(_, value)| value)
    }

    /// The value that waits to be written.
    pub fn newest(&self, key: &Key) -> Option<Option<String>> {
        self.waiting.get(key).map(|(_, value)| value.clone())
    }
}

/// Reads a delay as Pacemaker writes it. A number without a unit is seconds.
pub(super) fn delay(text: &str) -> Option<Duration> {
    let short = || text.replace("sec", "s").replace("min", "m");
    text.parse().map(Duration::from_secs).ok().or_else(|| duration::parse(&short()).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_change_is_never_written_and_a_lasting_one_is() {
        let (mut dampening, key) = (Dampening::default(), ("n1".into(), "pingd".into()));
        let mut change = |written, new| dampening.change(&key, written, Some(new), Duration::from_secs(5));
        assert_eq!(change(None, "2"), Write::Now);
        let Write::Later(short) = change(Some("2"), "0") else { panic!("it does not wait") };
        assert_eq!(change(Some("2"), "2"), Write::Not);
        let Write::Later(lasting) = change(Some("2"), "1") else { panic!("it does not wait") };
        assert_eq!(change(Some("2"), "0"), Write::Not, "the delay does not begin anew");
        assert_eq!(dampening.due(&key, short), None);
        assert_eq!(dampening.newest(&key), Some(Some("0".into())));
        assert_eq!(dampening.due(&key, lasting), Some(Some("0".into())));
        assert_eq!(dampening.newest(&key), None);
    }
}
