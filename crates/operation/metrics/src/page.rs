//! Writes the text format 0.0.4 of Prometheus. The format requires all series of a metric to be adjacent, so
//! a page collects the lines by metric.
//!
//! The encoder of the crate `prometheus` is not used, because it needs a copy of all labels for each series,
//! and a container has 20 series with the same labels.

use std::{collections::BTreeMap, fmt::Display, fmt::Write};

/// Media type of a page.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Labels of a series, already formatted and escaped: `a="1",b="2"`.
#[derive(Clone, Default)]
pub struct Labels(String);

impl Labels {
    /// Returns these labels with an additional label. For Prometheus, an empty value is the same as no label.
    pub fn with(&self, name: &str, value: &str) -> Self {
        let mut text = self.0.clone();
        if !value.is_empty() {
            text.extend([if text.is_empty() { "" } else { "," }, name, "=\""]);
            for character in value.chars() {
                match character {
                    '\\' | '"' => text.extend(['\\', character]),
                    '\n' => text.push_str("\\n"),
                    _ => text.push(character),
                }
            }
            text.push('"');
        }
        Labels(text)
    }
}

/// Metrics of one scrape.
#[derive(Default)]
pub struct Page {
    /// Lines of each metric, by its name.
    metrics: BTreeMap<String, String>,
}

impl Page {
    /// Adds a series. The metric is a counter if its name ends with `_total`, and else a gauge.
    pub fn add(&mut self, name: &str, help: &str, labels: &Labels, value: impl Display) {
        if !self.metrics.contains_key(name) {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            self.metrics.insert(name.to_owned(), format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        }
        if let Some(lines) = self.metrics.get_mut(name) {
            // Writing to a string cannot fail.
            let _ = writeln!(lines, "{name}{{{}}} {value}", labels.0);
        }
    }

    /// Adds a histogram. `buckets` has upper limits, each with the number of values up to it. `count` and
    /// `sum` cover all values.
    pub fn add_histogram(
        &mut self,
        name: &str,
        help: &str,
        labels: &Labels,
        buckets: &[(f64, u64)],
        (count, sum): (u64, f64),
    ) {
        let lines = self
            .metrics
            .entry(name.to_owned())
            .or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} histogram\n"));
        let limits = buckets
            .iter()
            .map(|(limit, count)| (limit.to_string(), *count))
            .chain([("+Inf".to_owned(), count)]);
        // Writing to a string cannot fail.
        for (limit, bucket_count) in limits {
            let _ = writeln!(lines, "{name}_bucket{{{}}} {bucket_count}", labels.with("le", &limit).0);
        }
        let _ = writeln!(lines, "{name}_sum{{{0}}} {sum}\n{name}_count{{{0}}} {count}", labels.0);
    }

    /// Adds the series of another page, in which each metric begins with a line `# HELP`. The `#` lines of
    /// metrics that this page already has are skipped.
    pub fn merge(&mut self, text: &str) {
        // Lines of the metric that the last `# HELP` line has started, and whether this page lacked that
        // metric.
        let mut current = None;
        let mut is_new = false;
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("# HELP ").and_then(|rest| rest.split(' ').next()) {
                is_new = !self.metrics.contains_key(name);
                current = Some(self.metrics.entry(name.to_owned()).or_default());
            }
            if let Some(lines) = &mut current
                && (is_new || !line.starts_with('#'))
            {
                lines.extend([line, "\n"]);
            }
        }
    }

    /// Returns the text of all series.
    pub fn into_text(self) -> String {
        self.metrics.into_values().collect()
    }
}

/// Converts a time in which a second has `units` to seconds.
#[allow(clippy::cast_precision_loss, reason = "all values of Prometheus are floating-point numbers")]
pub fn to_seconds(time: u64, units: f64) -> f64 {
    time as f64 / units
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_series_stand_together_and_values_stay_text() {
        let create = |value: &str| {
            let mut page = Page::default();
            let labels = Labels::default().with("a", value).with("empty", "");
            page.add("x_total", "X.", &labels, 1);
            page.add("y", "Y.", &labels.with("b", "c"), 0.5);
            page
        };
        let mut page = create("1");
        page.merge(&create("\"} 2\n\\").into_text());
        let expected = r#"# HELP x_total X.
# TYPE x_total counter
x_total{a="1"} 1
x_total{a="\"} 2\n\\"} 1
# HELP y Y.
# TYPE y gauge
y{a="1",b="c"} 0.5
y{a="\"} 2\n\\",b="c"} 0.5
"#;
        assert_eq!(page.into_text(), expected);
    }
}
