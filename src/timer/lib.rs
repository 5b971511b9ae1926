//! A timer for the loops that keep running in an idle daemon.
//!
//! Waking up costs such a daemon more than the work that follows. tokio's timer wakes its thread twice for a sleep of
//! more than 64 ms, because it first moves the entry to the finest level of its timing wheel. A timerfd wakes it once.

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// Sleeps as [`tokio::time::sleep_until`] does. It keeps a file descriptor open, so create one per loop.
#[derive(Default)]
pub struct Timer {
    /// None until the first sleep, and after an error.
    kernel_timer: Option<AsyncFd<KernelTimer>>,
}

impl Timer {
    /// This is cancel safe. It uses tokio's timer if the process has run out of file descriptors.
    pub async fn sleep_until(&mut self, deadline: Instant) {
        if self.sleep_on_kernel_timer(deadline).await.is_err() {
            self.kernel_timer = None;
            tokio::time::sleep_until(deadline).await;
        }
    }

    async fn sleep_on_kernel_timer(&mut self, deadline: Instant) -> io::Result<()> {
        let timer = match &self.kernel_timer {
            Some(timer) => timer,
            None => self.kernel_timer.insert(KernelTimer::register()?),
        };
        // The timer may be readable because of a sleep that was cancelled, so only the clock decides.
        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                // A loop whose deadlines are all in the past must not starve the other tasks.
                tokio::task::consume_budget().await;
                return Ok(());
            }
            let expiration = Expiration::OneShot(TimeSpec::from_duration(time_left));
            timer.get_ref().0.set(expiration, TimerSetTimeFlags::empty())?;
            timer.readable().await?.clear_ready();
        }
    }
}

struct KernelTimer(TimerFd);

impl KernelTimer {
    #[allow(unsafe_code, reason = "tokio has no safe way to watch a file descriptor")]
    fn register() -> io::Result<AsyncFd<Self>> {
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        // SAFETY: the AsyncFd owns the timer, so the descriptor stays open as long as the AsyncFd exists.
        Ok(unsafe { AsyncFd::register_with_interest(Self(timer), Interest::READABLE) }?)
    }
}

impl AsRawFd for KernelTimer {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    const SLEEP: Duration = Duration::from_millis(100);

    #[test]
    fn each_sleep_wakes_the_thread_once() {
        let wake_count = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&wake_count);
        let count_wake = move || {
            counter.fetch_add(1, Ordering::Relaxed);
        };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().on_thread_unpark(count_wake).build().unwrap();
        let mut timer = Timer::default();
        for _ in 0..5 {
            let deadline = Instant::now() + SLEEP;
            runtime.block_on(timer.sleep_until(deadline));
            assert!(Instant::now() >= deadline);
        }
        assert!(wake_count.load(Ordering::Relaxed) <= 5, "{wake_count:?}");
    }

    #[tokio::test]
    async fn a_cancelled_sleep_does_not_affect_the_next_one() {
        let mut timer = Timer::default();
        for cancelled_sleep in [SLEEP / 4, Duration::from_secs(3600)] {
            tokio::select! {
                biased;
                () = timer.sleep_until(Instant::now() + cancelled_sleep) => {}
                () = std::future::ready(()) => {}
            }
            tokio::time::sleep(SLEEP / 2).await;
            let deadline = Instant::now() + SLEEP;
            tokio::time::timeout(Duration::from_secs(60), timer.sleep_until(deadline)).await.unwrap();
            assert!(Instant::now() >= deadline);
        }
    }

    #[tokio::test]
    async fn a_deadline_in_the_past_ends_the_sleep() {
        let mut timer = Timer::default();
        tokio::time::timeout(Duration::from_secs(60), timer.sleep_until(Instant::now())).await.unwrap();
    }
}
