//! Pages of metrics for Prometheus. Processes keep their own counters, and fill a page when they are scraped.

use crate::usage::Usage;
use num_traits::AsPrimitive;
use prometheus::TextEncoder;
use prometheus::proto::{self, LabelPair, MetricFamily};
use std::fmt::Display;

pub use prometheus::proto::MetricType;

/// A page that is being filled.
#[derive(Default)]
pub struct Page(Vec<MetricFamily>);

/// One metric of a page.
pub struct Metric<'a>(&'a mut MetricFamily);

impl Page {
    /// What goes up and down.
    pub fn gauge(&mut self, name: &str, help: &str) -> Metric<'_> {
        self.metric(name, MetricType::GAUGE, help)
    }

    /// What is only added to; its name ends in `_total`.
    pub fn counter(&mut self, name: &str, help: &str) -> Metric<'_> {
        self.metric(name, MetricType::COUNTER, help)
    }

    /// How observations are distributed.
    pub fn histogram(&mut self, name: &str, help: &str) -> Metric<'_> {
        self.metric(name, MetricType::HISTOGRAM, help)
    }

    /// A metric of any type. It is left out unless it gets a sample.
    pub fn metric(&mut self, name: &str, kind: MetricType, help: &str) -> Metric<'_> {
        let family = self.0.push_mut(MetricFamily::default());
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        Metric(family)
    }

    /// What every process says of itself. The names are those of Prometheus' own libraries.
    pub fn process(&mut self) {
        let Usage { cpu_user_us, cpu_sys_us, resident_bytes } = Usage::now();
        self.gauge("holdfast_build_info", "The version that runs.")
            .of(&[("version", &env!("CARGO_PKG_VERSION"))], 1);
        let seconds = (cpu_user_us + cpu_sys_us) as f64 / 1e6;
        self.counter("process_cpu_seconds_total", "Processor time used.").is(seconds);
        self.gauge("process_resident_memory_bytes", "Memory of the process.").is(resident_bytes);
    }

    /// When the process's certificates expire, by their `use`.
    pub fn certificate_expiry(&mut self) -> Metric<'_> {
        self.gauge("holdfast_certificate_expiry_timestamp_seconds", "When a certificate expires.")
    }

    /// The page in Prometheus' text format.
    pub fn finish(mut self) -> String {
        self.0.retain(|family| !family.get_metric().is_empty());
        TextEncoder::new().encode_to_string(&self.0).expect("each metric has a name and a sample")
    }
}

impl Metric<'_> {
    /// The only sample of a metric without labels.
    pub fn is(mut self, value: impl AsPrimitive<f64>) {
        self.of(&[], value);
    }

    /// A sample of a counter or gauge, with the names and values of its labels.
    pub fn of(&mut self, labels: &[(&str, &dyn Display)], value: impl AsPrimitive<f64>) {
        let is_counter = self.0.get_field_type() == MetricType::COUNTER;
        let sample = self.sample(labels);
        if is_counter {
            let mut counter = proto::Counter::default();
            counter.set_value(value.as_());
            sample.set_counter(counter);
        } else {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(value.as_());
            sample.set_gauge(gauge);
        }
    }

    /// A sample of a histogram. `below`: bounds, and how many observations are no greater.
    pub fn distribution(
        &mut self,
        labels: &[(&str, &dyn Display)],
        below: &[(f64, u64)],
        count: u64,
        sum: f64,
    ) {
        let buckets = below.iter().map(|&(bound, count)| {
            let mut bucket = proto::Bucket::default();
            bucket.set_upper_bound(bound);
            bucket.set_cumulative_count(count);
            bucket
        });
        let mut histogram = proto::Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(count);
        histogram.set_sample_sum(sum);
        self.sample(labels).set_histogram(histogram);
    }

    fn sample(&mut self, labels: &[(&str, &dyn Display)]) -> &mut proto::Metric {
        let pairs = labels.iter().map(|(name, value)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value(value.to_string());
            pair
        });
        self.0.mut_metric().push_mut(proto::Metric::from_label(pairs.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_cannot_end_its_sample() {
        let mut page = Page::default();
        page.counter("errors_total", "Errors.").of(&[("text", &"a\"} 1\nup")], 2);
        page.gauge("unsampled", "Has no sample.");
        let expected = "# HELP errors_total Errors.\n# TYPE errors_total counter\n\
                        errors_total{text=\"a\\\"} 1\\nup\"} 2\n";
        assert_eq!(page.finish(), expected);
    }
}
