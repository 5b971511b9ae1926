//! Restarts a service as `hafen restart` does. The browser gets its answer after the stop was requested.

use hafen_api::operate::restart_steps::RestartSteps;
use hafen_api::transport::cache::{CachedStatus, present};
use hafen_api::types::{OperateRequest, OperationView, Progress, StatusView};
use hafen_api::{ApiError, Backend, Caller, ErrorCode, execute_operation};
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The default of `hafen restart --timeout`.
const TIMEOUT: Duration = Duration::from_secs(600);

pub struct Restart {
    pub backend: Arc<dyn Backend>,
    pub caller: Caller,
    pub steps: RestartSteps,
}

impl Restart {
    /// What would stop. Fails if the service would not start again.
    pub async fn predict(&self) -> Result<OperationView, ApiError> {
        self.steps.ensure_not_stopped(&self.current().await?.status)?;
        // The hints of a refused stop offer `--force`, which a restart does not have.
        let prediction = self
            .send(OperateRequest { dry_run: true, ..self.steps.stop() })
            .await
            .map_err(|error| ApiError::new(error.code, error.message))?;
        match prediction.restart_obstacle {
            Some(obstacle) => Err(ApiError::new(ErrorCode::Refused, obstacle)),
            None => Ok(prediction),
        }
    }

    /// Requests the stop. The rest continues in the log or in a task, even if the browser goes away.
    pub async fn begin(self) -> Result<String, ApiError> {
        if self.predict().await?.accepts_restart {
            return Ok(self.send(self.steps.restart(TIMEOUT)).await?.summary);
        }
        let summary = format!("restarting {}", self.steps.resource);
        let before = self.current().await?;
        let stop = self.send(self.steps.stop()).await?;
        tokio::spawn(async move {
            if let Err(error) = self.finish(&before.status, &stop).await {
                tracing::warn!(resource = self.steps.resource, error = error.message, "a restart was interrupted");
            }
        });
        Ok(summary)
    }

    async fn finish(&self, status_before: &StatusView, stop: &OperationView) -> Result<(), ApiError> {
        let started_at = Instant::now();
        while !self.has_ended_within(stop, RestartSteps::RENEW_INTERVAL).await? && started_at.elapsed() < TIMEOUT {
            self.steps.ensure_no_other_stop(&self.current().await?.status)?;
            self.send(self.steps.renew_stop()).await?;
        }
        let current = self.current().await?;
        self.steps.ensure_no_other_stop(&current.status)?;
        let Some(move_back) = self.steps.move_back(status_before, &stop.wait_for, &current.status) else {
            return self.send(self.steps.start()).await.map(drop);
        };
        let move_result = self.send(move_back).await;
        let start = self.send(self.steps.start()).await?;
        move_result?;
        if self.has_ended_within(&start, RestartSteps::RENEW_INTERVAL).await? {
            self.send(self.steps.unmove()).await?;
        }
        Ok(())
    }

    async fn has_ended_within(&self, operation: &OperationView, timeout: Duration) -> Result<bool, ApiError> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let status = &self.current().await?.status;
            if Some(status.index) >= operation.index
                && !matches!(operation.wait_for.progress(status), Progress::Missing(_))
            {
                return Ok(true);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    async fn send(&self, request: OperateRequest) -> Result<OperationView, ApiError> {
        execute_operation(&*self.backend, request, &self.caller).await
    }

    async fn current(&self) -> Result<Arc<CachedStatus>, ApiError> {
        present(&self.backend).await
    }
}
