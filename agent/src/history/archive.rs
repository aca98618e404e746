//! Stores samples (the resource usage in an interval) in three resolutions: one minute, ten minutes and one
//! hour. Each coarser resolution is downsampled from the files of the next finer one, so a crash between the
//! two writes loses nothing. Times are milliseconds, and `align` rounds them down to a multiple of a length.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use wharf_proto::history::{DAY, HOUR, MINUTE, RESOLUTIONS};

use super::files::SampleFiles;
use super::sample::{Sample, align, merge_samples};

/// For each of [`RESOLUTIONS`]: the time that one file covers, and the maximum size of all files in bytes.
const FILE_LIMITS: [(u64, u64); 3] = [(HOUR, 24_000_000), (6 * HOUR, 10_000_000), (DAY, 14_000_000)];

/// Samples of a node, the finest first. Only one caller may write at a time.
#[derive(Clone, Debug)]
pub(super) struct Archive([SampleFiles; 3]);

impl Archive {
    pub(super) fn new(directory: &Path) -> Self {
        Archive(std::array::from_fn(|index| {
            let (resolution, max_age) = RESOLUTIONS[index];
            let (period, max_bytes) = FILE_LIMITS[index];
            let directory = directory.join(format!("{}m", resolution / MINUTE));
            SampleFiles { directory, resolution, period, max_age, max_bytes }
        }))
    }

    /// Adds the sample of a minute that has just ended. Also downsamples if a period of the next resolution
    /// has ended, and deletes old files.
    pub(super) fn store(&self, sample: &Sample) -> io::Result<()> {
        let now = sample.start.saturating_add(sample.millis);
        let [finest, medium, _] = &self.0;
        let appended = finest.append(sample);
        let has_period_ended = align(sample.start, medium.resolution) != align(now, medium.resolution);
        let compacted = if has_period_ended { self.compact(now) } else { Ok(()) };
        // Each step runs even after an error, because old files must be deleted also if the disk is full.
        let pruned = self.0.iter().try_for_each(|files| files.prune(now));
        appended?;
        compacted?;
        pruned
    }

    /// Downsamples each coarse period that has ended and is not stored yet, by merging the finer samples in
    /// it.
    pub(super) fn compact(&self, now: u64) -> io::Result<()> {
        for (fine, coarse) in self.0.iter().zip(&self.0[1..]) {
            let mut periods: BTreeMap<u64, Vec<Sample>> = BTreeMap::new();
            // From the end of the last coarse sample to the start of the coarse period that is still in
            // progress.
            let missing = coarse.find_end(now)..align(now, coarse.resolution);
            fine.read(&missing, &mut |sample| {
                periods.entry(align(sample.start, coarse.resolution)).or_default().push(sample);
            });
            for samples in periods.values() {
                coarse.append(&merge_samples(samples))?;
            }
        }
        Ok(())
    }

    /// Calls `visit` with the samples in a range. `step` is the length of the steps in which the caller sums
    /// them. Begins with the coarsest resolution that divides `step`, and continues with finer resolutions
    /// for the time that is not downsampled yet.
    pub(super) fn read(&self, step: u64, mut range: Range<u64>, visit: &mut dyn FnMut(Sample)) {
        for files in self.0.iter().rev().filter(|files| step.is_multiple_of(files.resolution)) {
            let mut covered_until = range.start;
            files.read(&range, &mut |sample| {
                let period_end = align(sample.start, files.resolution).saturating_add(files.resolution);
                covered_until = covered_until.max(period_end);
                visit(sample);
            });
            range.start = covered_until;
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::super::sample::{Series, Subject, Totals, Value};
    use super::*;
    use crate::fixtures::StoredNode;

    const START: u64 = 20_000 * DAY;

    fn create_sample(minute: u64) -> Sample {
        let series = Series { subject: Subject::default(), totals: [(Value::CpuMicros, 1)].into() };
        Sample { start: START + minute * MINUTE + 200, millis: MINUTE, series: vec![series] }
    }

    /// Returns the number of samples, and the number of the minutes in them.
    fn count(archive: &Archive, step: u64) -> (u64, u64) {
        let mut samples = 0;
        let mut minutes = 0;
        archive.read(step, START..u64::MAX, &mut |sample| {
            samples += 1;
            minutes += sample.series[0].totals.get(Value::CpuMicros);
        });
        (samples, minutes)
    }

    #[test]
    fn the_history_of_a_released_version_can_be_read() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/formats/fixtures/level6/history");
        let mut series = Vec::new();
        Archive::new(&fixture).read(MINUTE, START..u64::MAX, &mut |sample| series.extend(sample.series));
        let web = series.iter().filter(|series| series.subject.name == "shop/web");
        assert!(web.map(|series| series.totals.get(Value::MemoryKibSeconds)).sum::<u64>() > 0);
    }

    #[test]
    fn the_history_of_level_10_names_replicas() {
        let node = StoredNode::unpack(10);
        let mut replicas = Vec::new();
        Archive::new(&node.find("data/history")).read(MINUTE, START..u64::MAX, &mut |sample| {
            replicas.extend(sample.series.iter().filter_map(|series| series.subject.format_replica()));
        });
        assert!(replicas.iter().any(|name| name == "shop/web.1"), "{replicas:?}");
    }

    #[test]
    fn each_minute_is_read_once_in_every_resolution_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let archive = Archive::new(directory.path());
        (45..73).for_each(|minute| archive.store(&create_sample(minute)).unwrap());
        assert_eq!(
            [MINUTE, 10 * MINUTE, HOUR].map(|step| count(&archive, step)),
            [(28, 28), (6, 28), (5, 28)]
        );
        // The agent was off from minute 73 on.
        for _ in 0..2 {
            archive.compact(START + 185 * MINUTE).unwrap();
        }
        archive.store(&create_sample(185)).unwrap();
        assert_eq!(
            [MINUTE, 10 * MINUTE, HOUR].map(|step| count(&archive, step)),
            [(29, 29), (5, 29), (3, 29)]
        );
        // Only hours are left of the first day after a week, and nothing after nine days.
        archive.store(&create_sample(7 * 1440 + 9)).unwrap();
        assert_eq!([MINUTE, 10 * MINUTE, HOUR].map(|step| count(&archive, step)), [(1, 1), (1, 1), (4, 30)]);
        archive.store(&create_sample(9 * 1440 + 9)).unwrap();
        assert_eq!(count(&archive, HOUR).1, 2);
    }

    #[test]
    fn the_limits_are_below_50_mb_and_leave_room_for_100_busy_services() {
        assert!(FILE_LIMITS.iter().map(|(_, bytes)| bytes).sum::<u64>() < 50_000_000);
        let values = [Value::CpuMicros, Value::MemoryKibSeconds, Value::BytesRead, Value::BytesWritten];
        let mut totals = Totals::from(values.map(|value| (value, 1 << 40)));
        totals.add_all(&[(Value::BytesReceived, 1 << 40), (Value::BytesSent, 1 << 40)].into());
        let (stack, name, replica) = ("s".repeat(20), "n".repeat(40), ".1".to_owned());
        let subject = Subject { kind: 2, stack, name, created: START, replica };
        let sample = Sample { series: vec![Series { subject, totals }; 100], ..create_sample(0) };
        for files in Archive::new(Path::new("")).0 {
            let bytes =
                (files.max_age + files.period) / files.resolution * (sample.encoded_len() as u64 + 16);
            assert!(bytes < files.max_bytes, "{bytes} {files:?}");
        }
    }
}
