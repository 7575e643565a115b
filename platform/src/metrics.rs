//! Pages of metrics in Prometheus' text format.

use crate::usage::Usage;
use std::fmt::{Display, Write as _};

/// A page that is being written.
#[derive(Default)]
pub struct Page(String);

/// One metric of a page: its samples follow each other.
pub struct Metric<'a> {
    page: &'a mut String,
    name: &'a str,
}

impl Page {
    /// What goes up and down.
    pub fn gauge<'a>(&'a mut self, name: &'a str, help: &str) -> Metric<'a> {
        self.metric(name, "gauge", help)
    }

    /// What is only added to; its name ends in `_total`.
    pub fn counter<'a>(&'a mut self, name: &'a str, help: &str) -> Metric<'a> {
        self.metric(name, "counter", help)
    }

    /// `kind` is one of Prometheus' types.
    pub fn metric<'a>(&'a mut self, name: &'a str, kind: &str, help: &str) -> Metric<'a> {
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Metric { page: &mut self.0, name }
    }

    /// How observations are distributed.
    pub fn histogram<'a>(&'a mut self, name: &'a str, help: &str) -> Metric<'a> {
        self.metric(name, "histogram", help)
    }

    /// What every process says of itself. The names are those of Prometheus' own libraries.
    pub fn process(&mut self) {
        let Usage { cpu_user_us, cpu_sys_us, resident_bytes } = Usage::now();
        let version = env!("CARGO_PKG_VERSION");
        let mut build = self.gauge("holdfast_build_info", "The version that runs.");
        build.of(format_args!("version=\"{version}\""), 1);
        let seconds = (cpu_user_us + cpu_sys_us) as f64 / 1e6;
        self.counter("process_cpu_seconds_total", "Processor time used.").is(seconds);
        self.gauge("process_resident_memory_bytes", "Memory of the process.").is(resident_bytes);
    }

    /// When the process's certificates expire, by their `use`.
    pub fn certificate_expiry(&mut self) -> Metric<'_> {
        self.gauge("holdfast_certificate_expiry_timestamp_seconds", "When a certificate expires.")
    }

    /// The text.
    pub fn finish(self) -> String {
        self.0
    }
}

impl Metric<'_> {
    /// The only sample of a metric without labels.
    pub fn is(self, value: impl Display) {
        let _ = writeln!(self.page, "{} {value}", self.name);
    }

    /// A distribution. `below`: bounds, and how many observations are no greater.
    pub fn distribution(
        &mut self,
        labels: impl Display,
        below: &[(f64, u64)],
        count: u64,
        sum: f64,
    ) {
        let name = self.name;
        let labels = labels.to_string();
        let comma = if labels.is_empty() { "" } else { "," };
        for (bound, count) in below {
            let _ = writeln!(self.page, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {count}");
        }
        let _ = writeln!(self.page, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {count}");
        let _ =
            writeln!(self.page, "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {count}");
    }

    /// A sample. `labels` as in `shard="1",node="2"`.
    pub fn of(&mut self, labels: impl Display, value: impl Display) {
        let _ = writeln!(self.page, "{}{{{labels}}} {value}", self.name);
    }
}
