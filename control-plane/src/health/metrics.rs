//! Exports the number of health findings, so that the alerts agree with `ogel status`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use control_plane_operations::Parts;
use ogel_diagnostics::cluster::DiagnosticStatus;
use ogel_service::metrics::{metrics::gauge::Gauge, registry::Registry};
use parking_lot::Mutex;

/// Scrapes need no key, so they must not be able to multiply the requests to other services.
const FRESH: Duration = Duration::from_secs(10);
/// An unresponsive service must not delay the other metrics. The assessment then finishes for the next scrape.
const WAIT: Duration = Duration::from_millis(500);

pub struct HealthMetrics {
    parts: Arc<Parts>,
    assessed_at: Mutex<Option<Instant>>,
    failures: Gauge,
    warnings: Gauge,
}

impl HealthMetrics {
    pub fn register(parts: &Arc<Parts>, registry: &mut Registry) -> Arc<Self> {
        let (failures, warnings) = (Gauge::default(), Gauge::default());
        let help = "Problems that put durability or availability at risk; `ogel status` lists them";
        registry.register("ogel_health_failures", help, failures.clone());
        registry.register("ogel_health_warnings", "Warnings that `ogel status` lists", warnings.clone());
        Arc::new(Self { parts: parts.clone(), assessed_at: Mutex::default(), failures, warnings })
    }

    fn take_due(&self) -> bool {
        let mut assessed_at = self.assessed_at.lock();
        let is_due = assessed_at.is_none_or(|time| time.elapsed() >= FRESH);
        if is_due {
            *assessed_at = Some(Instant::now());
        }
        is_due
    }

    async fn refresh(self: Arc<Self>) {
        match super::assess(&self.parts).await {
            Ok(health) => {
                self.failures.set(health.lines(DiagnosticStatus::Failed).len() as i64);
                self.warnings.set(health.lines(DiagnosticStatus::Warning).len() as i64);
            }
            Err(problem) => {
                tracing::warn!(reason = problem.message, "could not assess the health of the cluster");
                self.failures.set(1);
            }
        }
    }
}

/// Assesses the cluster before a request for `/metrics` is answered.
pub async fn refresh_before(State(metrics): State<Arc<HealthMetrics>>, request: Request, next: Next) -> Response {
    if request.uri().path() == "/metrics" && metrics.take_due() {
        let _continues_after_the_timeout =
            tokio::time::timeout(WAIT, ogel_service::task::spawn(metrics.refresh())).await;
    }
    next.run(request).await
}
