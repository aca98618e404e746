//! Latency of a disk sync, which every committed write waits for.

use crate::report::Report;
use anyhow::Context;
use serde_json::json;
use std::{
    io::{Seek, SeekFrom, Write},
    path::Path,
    time::{Duration, Instant},
};

/// Number of measurements.
const MEASUREMENTS: u32 = 2000;
const PAGE_SIZE: usize = 4096;
/// Number of pages in the file. They are written in turn, and the file's size never changes.
const PAGE_COUNT: u32 = 256;

/// Measures the time to write a page and call fdatasync, in a file in `dir`.
pub fn measure(dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let mut file =
        tempfile::tempfile_in(dir).with_context(|| format!("cannot create a file in {}", dir.display()))?;
    file.write_all(&vec![1; PAGE_SIZE * PAGE_COUNT as usize])?;
    file.sync_all()?;
    let mut times = Vec::new();
    for count in 0..MEASUREMENTS {
        let start = Instant::now();
        file.seek(SeekFrom::Start(u64::from(count % PAGE_COUNT) * PAGE_SIZE as u64))?;
        file.write_all(&[2; PAGE_SIZE])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    times.sort();
    let micros = |time: Duration| time.as_secs_f64() * 1e6;
    let p50 = micros(times[times.len() / 2]);
    let p99 = micros(times[times.len() * 99 / 100]);
    println!("disk: write of a page with fdatasync: p50 {p50:.0} us, p99 {p99:.0} us");
    report.add("fdatasync", &json!({ "p50_us": p50, "p99_us": p99 }));
    Ok(())
}
