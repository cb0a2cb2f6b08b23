//! A histogram without a lock. That of the metrics library has a mutex, which all page reads would share.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use ogel_service::metrics::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{MetricType, TypedMetric},
};

/// Clones share the values.
#[derive(Debug, Clone)]
pub struct Histogram(Arc<Values>);

#[derive(Debug)]
struct Values {
    /// The upper bound of each bucket, and its number of observations.
    buckets: Box<[(f64, AtomicU64)]>,
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Histogram {
    /// Takes the ascending upper bounds of the buckets.
    pub fn new(bounds: impl IntoIterator<Item = f64>) -> Self {
        let buckets = bounds.into_iter().chain([f64::INFINITY]).map(|bound| (bound, AtomicU64::new(0))).collect();
        Self(Arc::new(Values { buckets, sum: AtomicU64::new(0) }))
    }

    pub fn observe(&self, value: f64) {
        if let Some((_, count)) = self.0.buckets.iter().find(|(bound, _)| value <= *bound) {
            count.fetch_add(1, Ordering::Relaxed);
            let add = |sum| Some((f64::from_bits(sum) + value).to_bits());
            _ = self.0.sum.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        }
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        let Values { buckets, sum } = &*self.0;
        let buckets: Vec<_> = buckets.iter().map(|(bound, count)| (*bound, count.load(Ordering::Relaxed))).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(f64::from_bits(sum.load(Ordering::Relaxed)), count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use ogel_service::metrics::{
        encoding::text::encode,
        metrics::histogram,
        registry::{Metric, Registry},
    };

    use super::*;

    fn exported(metric: impl Metric) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("name", "Help", metric);
        encode(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn it_is_exported_like_that_of_the_library() {
        let (ours, theirs) = (Histogram::new([1.0, 4.0]), histogram::Histogram::new([1.0, 4.0]));
        for value in [0.5, 1.0, 1.5, 4.0, 4.0, 99.0] {
            ours.observe(value);
            theirs.observe(value);
        }
        assert_eq!(exported(ours), exported(theirs));
    }
}
