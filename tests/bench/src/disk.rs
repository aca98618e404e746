//! Work that an order causes on a disk. Unlike times, these counts hardly depend on the machine.

use crate::report::{Report, Spread};
use anyhow::Result;
use nix::sys::stat::{major, minor};
use std::{fs, os::unix::fs::MetadataExt, path::PathBuf, time::Instant};

/// Name of each count, its column in the kernel's statistics of a block device, and the factor for its unit.
const COUNTS: [(&str, usize, f64); 3] = [("flushes", 15, 1.0), ("writes", 4, 1.0), ("KiB written", 6, 0.5)];

/// Counts of a whole disk, so they include a standby on the same machine, and all other programs.
pub struct DiskCosts {
    statistics: PathBuf,
    /// The `COUNTS` for one order, from each measurement.
    samples: Vec<Vec<f64>>,
}

impl DiskCosts {
    /// Finds the disk that has this directory.
    pub fn new(directory: &str) -> Result<Self> {
        let device = fs::metadata(directory)?.dev();
        let device = PathBuf::from(format!("/sys/dev/block/{}:{}", major(device), minor(device)));
        // The kernel counts no flushes for partitions.
        let statistics = device.join(if device.join("partition").exists() { "../stat" } else { "stat" });
        Ok(DiskCosts { statistics, samples: Vec::new() })
    }

    /// Returns `None` if the file system names no block device, as with btrfs and tmpfs.
    fn read(&self) -> Option<Vec<f64>> {
        let text = fs::read_to_string(&self.statistics).ok()?;
        let columns: Vec<&str> = text.split_whitespace().collect();
        let read = |column: usize| columns.get(column)?.parse::<f64>().ok();
        COUNTS.iter().map(|&(_, column, factor)| read(column).map(|count| count * factor)).collect()
    }

    /// Counts during a measurement of orders per second, and returns its result.
    pub fn watch(&mut self, measure_rate: impl FnOnce() -> Result<f64>) -> Result<f64> {
        let before = self.read();
        let start = Instant::now();
        let rate = measure_rate()?;
        let orders = rate * start.elapsed().as_secs_f64();
        if let Some((before, after)) = before.zip(self.read()) {
            self.samples.push(before.iter().zip(&after).map(|(old, new)| (new - old) / orders).collect());
        }
        Ok(rate)
    }

    /// Prints and records the counts. `volume` ends their names.
    pub fn report(&self, report: &mut Report, volume: &str) {
        if self.samples.is_empty() {
            println!("no flushes are counted {volume}: set TMPDIR to a directory on ext4 or XFS");
            return;
        }
        for (index, (name, ..)) in COUNTS.iter().enumerate() {
            let what = format!("{name} per order {volume}");
            let spread = Spread::of(self.samples.iter().map(|sample| sample[index]));
            let Spread { median, min, max, rounds } = &spread;
            println!("{what}: median {median:.1}, min {min:.1}, max {max:.1} ({rounds} rounds)");
            report.add(&what, &spread);
        }
    }
}
