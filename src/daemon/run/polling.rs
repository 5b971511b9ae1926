//! The timer of the tasks that poll. Waking up costs an idle daemon more than the polls themselves, so all intervals
//! count from the same moment: tasks with intervals of 250 ms, 1 s and 2 s then wake up together.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::Instant;

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The next time at which a task with this interval polls. It is in the future, and at most one interval away.
pub(crate) fn next_poll_time(interval: Duration) -> Instant {
    *ORIGIN + next_multiple(ORIGIN.elapsed(), interval)
}

pub(crate) async fn sleep_until_next_poll(interval: Duration) {
    tokio::time::sleep_until(next_poll_time(interval)).await;
}

fn next_multiple(elapsed: Duration, interval: Duration) -> Duration {
    let remainder_ns = elapsed.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    // The remainder is less than the interval, and no interval comes near the 584 years that fit into 64 bits.
    elapsed - Duration::from_nanos(remainder_ns as u64) + interval
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_fall_on_multiples_of_their_interval() {
        let ms = Duration::from_millis;
        assert_eq!(next_multiple(ms(1_751), ms(250)), ms(2_000));
        assert_eq!(next_multiple(ms(1_001), ms(1_000)), ms(2_000));
        assert_eq!(next_multiple(ms(2_000), ms(250)), ms(2_250));
    }
}
