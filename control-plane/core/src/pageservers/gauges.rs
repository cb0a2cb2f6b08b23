//! What `/metrics` tells of the pageservers. A cluster with one has no series of them.

use std::{fmt, sync::Arc};

use fleet::pageservers::secondaries::Condition;
use jiff::Timestamp;
use ogel_api::pageservers::{Move, MoveReason, MoveStep, PageserverState, SecondaryState};
use ogel_service::metrics::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{MetricType, counter::Counter, family::Family},
    registry::Registry,
};

use super::Pageservers;

#[derive(Default)]
pub struct EndedMoves(Family<[(&'static str, &'static str); 2], Counter>);

impl EndedMoves {
    fn of(&self, reason: MoveReason, end: MoveStep) -> Counter {
        self.0.get_or_create_owned(&[("reason", reason.name()), ("result", end.name())])
    }

    pub fn count(&self, ended: &Move) {
        self.of(ended.reason, ended.step).inc();
    }
}

impl Pageservers {
    pub fn register(self: &Arc<Self>, registry: &mut Registry) {
        for reason in MoveReason::ALL {
            drop([MoveStep::Done, MoveStep::GivenUp].map(|end| self.ended_moves.of(reason, end)));
        }
        let help = "Finished moves of projects between pageservers";
        registry.register("ogel_project_moves", help, self.ended_moves.0.clone());
        registry.register_collector(Box::new(Gauges(self.clone())));
    }
}

struct Gauges(Arc<Pageservers>);

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gauges")
    }
}

impl Gauges {
    fn encode_secondaries(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Value = fn(Condition<'_>) -> Option<u64>;
        let gauges: [(&str, &str, Value); 3] = [
            ("ogel_secondary_warm", "1 if a project's secondary pageserver is warm, otherwise 0", |one| {
                Some((one.state == SecondaryState::Warm).into())
            }),
            ("ogel_secondary_lag_seconds", "Lag of a secondary pageserver behind the object store", |one| {
                one.report.map(|report| report.lag_s)
            }),
            ("ogel_secondary_missing_bytes", "Live layers that a secondary pageserver lacks", |one| {
                one.report.map(|report| report.warmth.missing_bytes.saturating_add(report.warmth.skipped_bytes))
            }),
        ];
        let ledger = &self.0.state.lock().ledger;
        for (name, help, value) in gauges {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (tenant, _) in ledger.secondaries() {
                if let Some(value) = ledger.secondary_condition(tenant).and_then(value) {
                    family.encode_family(&[("tenant", tenant.to_string())])?.encode_gauge(&value)?;
                }
            }
        }
        Ok(())
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all = self.0.described();
        let help = "1 for each pageserver, labelled with its state (only in clusters with several pageservers)";
        let mut family = encoder.encode_descriptor("ogel_known_pageserver", help, None, MetricType::Gauge)?;
        for one in &all {
            let is_drained = one.is_draining && one.projects == 0;
            let state = if is_drained { "drained".to_owned() } else { one.state.to_string() };
            let labels = [("number", one.number.to_string()), ("address", one.address.clone()), ("state", state)];
            family.encode_family(&labels)?.encode_gauge(&1_u64)?;
        }
        let help = "Projects per pageserver (only in clusters with several pageservers)";
        let mut family = encoder.encode_descriptor("ogel_projects_served", help, None, MetricType::Gauge)?;
        for one in all.iter().filter(|one| one.state != PageserverState::Twin) {
            family.encode_family(&[("number", one.number.to_string())])?.encode_gauge(&one.projects)?;
        }
        self.encode_secondaries(&mut encoder)?;
        let oldest = self.0.state.lock().began_at.values().min().copied();
        let age = oldest.map_or(0.0, |began_at| Timestamp::now().duration_since(began_at).as_secs_f64().max(0.0));
        let help = "Age of the oldest project move in progress";
        encoder.encode_descriptor("ogel_project_move_age_seconds", help, None, MetricType::Gauge)?.encode_gauge(&age)
    }
}
