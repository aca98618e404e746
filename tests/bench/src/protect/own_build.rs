//! Measures the cost of a restore point for an own build, which starts before its predecessor stops.

use super::{Wiki, report_spread, sample};
use crate::report::{Report, report_times};
use anyhow::{Result, ensure};
use std::{
    fs,
    time::{Duration, Instant},
};
use wharf_tests::{fetch, import_hello};

/// Published port of the built service on the only node.
const ADDRESS: &str = "10.88.0.31:8081";

pub(super) fn measure(wiki: &Wiki, rounds: u64, report: &mut Report) -> Result<()> {
    let cluster = &wiki.cluster;
    let base = import_hello(cluster, "base");
    let site = format!(
        r#"services:
  site:
    build: ./site
    image: {}/site
    init: true
    ports: ["8081:80"]
    depends_on: [db]
    deploy: {{update_config: {{order: start-first}}}}
"#,
        cluster.registry_address()
    );
    let file = cluster.write_file("stack.yaml", &wiki.create_stack(&base).replace("services:\n", &site));
    fs::create_dir(cluster.path("site"))?;
    let mut version = 0;
    let mut update = |options: &[&str]| -> Result<(Duration, usize, bool)> {
        version += 1;
        cluster.write_file("site/Dockerfile", &format!("FROM {base}\nRUN echo {version} >/etc/version\n"));
        wiki.work_for_a_day()?;
        let command = [&["apply", "--yes", "--build", "-f", file.as_str()][..], options].concat();
        let (start, mut output) = (Instant::now(), String::new());
        let request = || fetch(cluster.client_host(), ADDRESS).is_err();
        let failures = sample(request, || output = cluster.run_ok(&command));
        let failed = failures.into_iter().filter(|has_failed| *has_failed).count();
        Ok((start.elapsed(), failed, output.contains("a restore point keeps wiki_tables")))
    };
    update(&[])?;
    let (mut plain, mut added, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (without, ..) = update(&[super::SKIP_POINT])?;
        let (with, failed, has_point) = update(&[])?;
        ensure!(has_point, "the plan of the own build names no point of the database");
        plain.push(without);
        added.push(with.saturating_sub(without));
        failures.push(failed as f64);
    }
    report_times(report, "own build without a restore point", &plain);
    report_times(report, "time that the point adds to an own build", &added);
    report_spread(report, "failed requests during that update", failures);
    Ok(())
}
