//! How many workers run at a time, and what each may use. Every kind of requester has its own slots, so that none waits
//! behind another kind.

use super::WorkerError;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

const WORKERS_PER_REQUESTER: usize = 2;
/// How long a plan or a diff waits for a slot before it is refused.
const PLAN_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// With the time in the queue, the refusal still reaches a `hafen plan`, which waits for a minute.
const PLAN_TIMEOUT: Duration = Duration::from_secs(50);
const MAX_PLAN_MEMORY_BYTES: u64 = 2 << 30;
/// Even a machine that is short of memory must take the commit that frees some.
const MIN_MEMORY_BYTES: u64 = 256 << 20;
/// This only ends a check that would never finish.
const PUSH_TIMEOUT: Duration = Duration::from_secs(3600);
/// Viewers' plans get a tenth of the processor time of a service that needs it too.
const VIEWER_NICENESS: i32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    Viewer,
    Operator,
    /// A push, its dry run, an edit in the console, or a commit of `source.url`.
    Push,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WorkerLimits {
    pub timeout: Duration,
    pub max_memory_bytes: u64,
    pub niceness: i32,
}

impl WorkerLimits {
    /// `available_bytes` is None if it is unknown.
    fn new(requester: Requester, available_bytes: Option<u64>) -> Self {
        let available_bytes = available_bytes.unwrap_or(u64::MAX);
        // The workers of viewers and operators together leave the services a fifth of what is available.
        let plan_bytes = (available_bytes / 5).clamp(MIN_MEMORY_BYTES, MAX_PLAN_MEMORY_BYTES);
        match requester {
            Requester::Viewer => {
                Self { timeout: PLAN_TIMEOUT, max_memory_bytes: plan_bytes, niceness: VIEWER_NICENESS }
            }
            Requester::Operator => Self { timeout: PLAN_TIMEOUT, max_memory_bytes: plan_bytes, niceness: 0 },
            Requester::Push => {
                Self { timeout: PUSH_TIMEOUT, max_memory_bytes: available_bytes.max(MIN_MEMORY_BYTES), niceness: 0 }
            }
        }
    }
}

pub(crate) struct WorkerQueues {
    viewers: Semaphore,
    operators: Semaphore,
    pushes: Semaphore,
}

impl Default for WorkerQueues {
    fn default() -> Self {
        let [viewers, operators, pushes] = [WORKERS_PER_REQUESTER; 3].map(Semaphore::new);
        Self { viewers, operators, pushes }
    }
}

impl WorkerQueues {
    /// A push is never refused because others are ahead of it.
    pub(super) async fn wait_for_slot(
        &self,
        requester: Requester,
    ) -> Result<(SemaphorePermit<'_>, WorkerLimits), WorkerError> {
        let (slots, queue_timeout) = match requester {
            Requester::Viewer => (&self.viewers, PLAN_QUEUE_TIMEOUT),
            Requester::Operator => (&self.operators, PLAN_QUEUE_TIMEOUT),
            Requester::Push => (&self.pushes, Duration::MAX),
        };
        let Ok(Ok(slot)) = tokio::time::timeout(queue_timeout, slots.acquire()).await else {
            return Err(WorkerError::Busy);
        };
        let memory_info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        Ok((slot, WorkerLimits::new(requester, available_bytes(&memory_info))))
    }
}

/// The available memory and the free swap space, from the text of `/proc/meminfo`.
fn available_bytes(memory_info: &str) -> Option<u64> {
    let kib = |name: &str| -> Option<u64> {
        let value = memory_info.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse().ok()
    };
    Some((kib("MemAvailable:")? + kib("SwapFree:").unwrap_or(0)) * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_may_use_all_available_memory_and_a_plan_a_part_of_it() {
        for (memory_info, plan_mib, push_mib) in [
            ("MemTotal: 67108864 kB\nMemAvailable:   33554432 kB\nSwapFree: 0 kB\n", 2048, 32768),
            ("MemAvailable: 1048576 kB\nSwapFree: 1572864 kB\n", 512, 2560),
            ("MemAvailable: 1024 kB\n", 256, 256),
        ] {
            let mib = |requester| WorkerLimits::new(requester, available_bytes(memory_info)).max_memory_bytes >> 20;
            assert_eq!((mib(Requester::Viewer), mib(Requester::Push)), (plan_mib, push_mib), "{memory_info}");
        }
    }
}
