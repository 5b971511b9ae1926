//! Keeps conditions that pass quickly, such as an election, from causing notifications.

use std::time::Duration;

pub(super) struct Debounce {
    delay: Duration,
    true_since: Option<Duration>,
}

impl Debounce {
    pub fn new(delay: Duration) -> Self {
        Self { delay, true_since: None }
    }

    /// Whether the condition has held for the whole delay. If so, the delay begins again.
    pub fn has_lasted(&mut self, condition: bool, now: Duration) -> bool {
        let since = self.true_since.take().unwrap_or(now);
        if condition && now < since + self.delay {
            self.true_since = Some(since);
            return false;
        }
        condition
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interruption_restarts_the_delay() {
        let mut debounce = Debounce::new(Duration::from_secs(2));
        let mut seconds = Vec::from_iter(0..10);
        seconds.retain(|second| debounce.has_lasted(*second != 2, Duration::from_secs(*second)));
        assert_eq!(seconds, [5, 8]);
    }
}
