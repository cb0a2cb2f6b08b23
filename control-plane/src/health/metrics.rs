//! Exports the health findings, so that the alerts agree with `ogel status`.

use std::{
    collections::BTreeSet,
    fmt,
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
use ogel_health::findings::Finding;
use ogel_service::metrics::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{MetricType, gauge::Gauge},
    registry::Registry,
};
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
    findings: Findings,
}

impl HealthMetrics {
    pub fn register(parts: &Arc<Parts>, registry: &mut Registry) -> Arc<Self> {
        let (failures, warnings) = (Gauge::default(), Gauge::default());
        let help = "Problems that put durability or availability at risk; `ogel status` lists them";
        registry.register("ogel_health_failures", help, failures.clone());
        registry.register("ogel_health_warnings", "Warnings that `ogel status` lists", warnings.clone());
        let findings = Findings::default();
        registry.register_collector(Box::new(findings.clone()));
        Arc::new(Self { parts: parts.clone(), assessed_at: Mutex::default(), failures, warnings, findings })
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
        let findings = super::all_findings(&self.parts).await;
        let count = |status| findings.iter().filter(|finding| finding.result.status == status).count() as i64;
        self.failures.set(count(DiagnosticStatus::Failed));
        self.warnings.set(count(DiagnosticStatus::Warning));
        let labels = findings.into_iter().map(|Finding { project, result }| {
            let status = if result.status == DiagnosticStatus::Failed { "failed" } else { "warning" };
            let subject = result.subject.replace(char::is_control, " ");
            let project = project.unwrap_or_default();
            [("status", status.into()), ("check", result.check), ("subject", subject), ("project", project)]
        });
        *self.findings.0.lock() = labels.collect();
    }
}

type Labels = [(&'static str, String); 4];

/// The labels of each finding. They omit its text, whose changes would restart the alert.
#[derive(Debug, Clone, Default)]
struct Findings(Arc<Mutex<BTreeSet<Labels>>>);

impl Collector for Findings {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 for each failure or warning that `ogel status` lists";
        let mut family = encoder.encode_descriptor("ogel_health_finding", help, None, MetricType::Gauge)?;
        self.0.lock().iter().try_for_each(|labels| family.encode_family(labels)?.encode_gauge(&1_i64))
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
