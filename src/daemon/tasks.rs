//! Runs the daemon's background tasks, and notices when one of them panics.
//!
//! Such a task is reported and not restarted: it may have left its work half done, and would probably panic again.
//! [`record_panics`] covers the threads and tasks that other crates start.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hafen_api::transport::lock;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Waking up costs an idle daemon more than its polls, so all intervals count from this moment. Tasks with intervals of
/// 250 ms, 1 s and 2 s then wake up together.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

static PANIC_LOCATIONS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// All clones of this value share one state.
#[derive(Clone, Default)]
pub(crate) struct Tasks {
    pub shutdown: CancellationToken,
    /// Ends the daemon like SIGTERM, so that systemd starts it again.
    pub restart_request: Arc<Notify>,
    crashed: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl Tasks {
    /// Starts a task that is dropped when the shutdown begins.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_uninterrupted(name, self.shutdown.clone().run_until_cancelled_owned(task.boxed()));
    }

    /// Starts a task that continues during the shutdown.
    pub fn spawn_uninterrupted(&self, name: &'static str, task: impl Future + Send + 'static) {
        tokio::spawn(self.clone().supervise(name, task.map(drop).boxed()));
    }

    /// Starts a task without which services would be stopped, or not recovered. Its panic restarts the daemon.
    pub fn spawn_vital(&self, name: &'static str, task: impl Future + Send + 'static) {
        let tasks = self.clone();
        tokio::spawn(async move {
            tasks.clone().supervise(name, task.map(drop).boxed()).await;
            if tasks.crashed().contains(name) {
                tasks.restart_request.notify_one();
            }
        });
    }

    /// The task is boxed, so that tokio's code for tasks is compiled only once.
    async fn supervise(self, name: &'static str, task: BoxFuture<'static, ()>) {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            tracing::error!(task = name, "a task has crashed");
            lock(&self.crashed).insert(name);
        }
    }

    pub fn crashed(&self) -> BTreeSet<&'static str> {
        lock(&self.crashed).clone()
    }
}

/// From now on, every panic in this process appears in [`panic_locations`].
pub(crate) fn record_panics() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        lock(&PANIC_LOCATIONS).extend(panic.location().map(ToString::to_string));
        previous_hook(panic);
    }));
}

pub(crate) fn panic_locations() -> BTreeSet<String> {
    lock(&PANIC_LOCATIONS).clone()
}

/// Runs `round` at once, and then once in each interval.
pub(crate) async fn every<F: Future<Output = ()>>(interval: Duration, mut round: impl FnMut() -> F) {
    loop {
        round().await;
        sleep_until_next_poll(interval).await;
    }
}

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

    #[tokio::test]
    async fn only_the_panic_of_a_vital_task_asks_for_a_restart() {
        let tasks = Tasks::default();
        tasks.spawn_vital("short", async {});
        tasks.spawn("faulty", async { panic!("a bug") });
        while tasks.crashed().is_empty() {
            tokio::task::yield_now().await;
        }
        assert_eq!(tasks.restart_request.notified().now_or_never(), None);
        tasks.spawn_vital("vital", async { panic!("a bug") });
        tasks.restart_request.notified().await;
    }

    #[tokio::test]
    async fn a_panic_is_reported_and_a_shutdown_is_not() {
        let tasks = Tasks::default();
        let (is_running, mut all_ended) = tokio::sync::mpsc::channel::<()>(1);
        let (has_begun, begins) = tokio::sync::oneshot::channel();
        tasks.spawn("endless", async move { is_running.closed().await });
        tasks.spawn("short", async {});
        tasks.spawn("faulty", async move {
            has_begun.send(()).unwrap();
            panic!("a bug");
        });
        begins.await.unwrap();
        tasks.shutdown.cancel();
        assert_eq!(all_ended.recv().await, None);
        assert_eq!(tasks.crashed(), ["faulty"].into());
    }

    #[tokio::test]
    async fn the_panic_of_any_thread_or_task_is_recorded() {
        record_panics();
        let (thread_line, thread) = (line!(), std::thread::spawn(|| panic!("a bug")));
        let (task_line, task) = (line!(), tokio::spawn(async { panic!("a bug") }));
        assert!(thread.join().is_err() && task.await.is_err());
        for line in [thread_line, task_line] {
            assert!(panic_locations().iter().any(|location| location.starts_with(&format!("{}:{line}:", file!()))));
        }
    }

    #[test]
    fn polls_fall_on_multiples_of_their_interval() {
        let ms = Duration::from_millis;
        assert_eq!(next_multiple(ms(1_751), ms(250)), ms(2_000));
        assert_eq!(next_multiple(ms(1_001), ms(1_000)), ms(2_000));
        assert_eq!(next_multiple(ms(2_000), ms(250)), ms(2_250));
    }
}
