//! Collects the samples of one scrape, and writes them as OpenMetrics.

use super::families::{FAMILIES, Family, Metric, MetricKind};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;

#[derive(Debug)]
pub(super) struct Samples {
    cluster: String,
    by_family: BTreeMap<&'static str, Vec<Sample>>,
}

#[derive(Debug)]
struct Sample {
    labels: Vec<(&'static str, String)>,
    value: f64,
}

impl Samples {
    pub fn new(cluster: &str) -> Self {
        Self { cluster: cluster.to_owned(), by_family: BTreeMap::new() }
    }

    pub fn add<const N: usize>(&mut self, metric: Metric<N>, label_values: [&str; N], value: impl Into<f64>) {
        let Metric(family) = metric;
        let mut labels = vec![("cluster", self.cluster.clone())];
        for (name, value) in family.labels.iter().zip(label_values) {
            labels.push((name, value.to_owned()));
        }
        self.by_family.entry(family.name).or_default().push(Sample { labels, value: value.into() });
    }

    pub fn into_text(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut output = String::new();
        text::encode(&mut output, &registry).expect("writing to a string cannot fail");
        output
    }
}

impl Collector for Samples {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for family in FAMILIES {
            if let Some(samples) = self.by_family.get(family.name) {
                encode_family(&mut encoder, family, samples)?;
            }
        }
        Ok(())
    }
}

fn encode_family(encoder: &mut DescriptorEncoder, family: &Family, samples: &[Sample]) -> fmt::Result {
    let (name, metric_type) = match family.kind {
        MetricKind::Gauge => (family.name, MetricType::Gauge),
        // The library adds this suffix to each sample.
        MetricKind::Counter => (family.name.trim_end_matches("_total"), MetricType::Counter),
    };
    let mut family_encoder = encoder.encode_descriptor(name, family.help, None, metric_type)?;
    for Sample { labels, value } in samples {
        let sample_encoder = family_encoder.encode_family(labels)?;
        match family.kind {
            MetricKind::Gauge => ConstGauge::new(*value).encode(sample_encoder)?,
            MetricKind::Counter => ConstCounter::new(*value).encode(sample_encoder)?,
        }
    }
    Ok(())
}
