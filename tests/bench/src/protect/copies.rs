//! Snapshots, restores and moves of a volume without a service, beside `cp` and rsync on the same disks.

use super::{Disk, MB, report_spread, run};
use crate::report::{Report, report_times};
use anyhow::Result;
use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

const FILES_PER_DIRECTORY: u64 = 200;

/// Content of the volume.
struct Case {
    name: &'static str,
    files: u64,
    size: u64,
}

const CASES: [Case; 2] = [
    Case { name: "20,000 small files", files: 20_000, size: 2_000 },
    Case { name: "one file of 500 MB", files: 1, size: 500 * MB },
];

/// Each operation of Wharf, and the plain program that does the same.
const ROWS: [(&str, &str); 4] = [
    ("snapshot", "cp -a with sync"),
    ("second snapshot", "rsync --link-dest with sync"),
    ("restore of all files", "cp -a with sync"),
    ("move", "rsync with sync"),
];

struct Nodes {
    disks: [Disk; 2],
    cluster: Cluster,
    image: String,
}

pub(super) fn measure(rounds: u64, report: &mut Report) -> Result<()> {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() });
    let disks = [Disk::mount(&cluster, "a1", 6000 * MB)?, Disk::mount(&cluster, "a2", 6000 * MB)?];
    let nodes = Nodes { disks, image: import_busybox(&cluster, "1"), cluster };
    for case in CASES {
        let results = (0..rounds).map(|_| nodes.run_round(&case)).collect::<Result<Vec<_>>>()?;
        for (index, (own, plain)) in ROWS.into_iter().enumerate() {
            let times = Vec::from_iter(results.iter().map(|round| round[index].0));
            report_times(report, &format!("{}: {own}", case.name), &times);
            let ratios = results.iter().map(|round| round[index].0.div_duration_f64(round[index].1));
            report_spread(report, &format!("{}: {own}, in times of {plain}", case.name), ratios);
        }
    }
    Ok(())
}

impl Nodes {
    /// Returns the times of Wharf and of the plain program for each of `ROWS`.
    fn run_round(&self, case: &Case) -> Result<[(Duration, Duration); 4]> {
        let name = format!("files{}", fastrand::u32(..));
        self.cluster.run_line(&format!("volume create {name} --node a1"));
        self.cluster.run_line(&format!("run --rm -v {name}:/data {} true", self.image));
        let data = self.disks[0].0.join(&name).join("_data");
        let [here, there] = self.disks.each_ref().map(|disk| disk.0.join(".plain"));
        fill(&data.join("files"), case)?;
        let time_plain = |script: &str| {
            self.time(|| {
                let script = format!(r#"{script} && sync -f "$2" "$3""#);
                run(Command::new("sh").args(["-c", &script, "sh"]).args([&data, &here, &there]))
            })
        };
        let time_own = |line: String| {
            self.time(|| {
                self.cluster.run_line(&line);
                Ok(())
            })
        };
        [&here, &there].into_iter().try_for_each(fs::create_dir)?;
        let copy = time_plain(r#"cp -a "$1" "$2/first""#)?;
        let snapshot = time_own(format!("volume snapshot {name} --name first"))?;
        let links = time_plain(r#"rsync -a --link-dest="$2/first" "$1/" "$2/second""#)?;
        let second = time_own(format!("volume snapshot {name} --name second"))?;
        let copy_again = time_plain(r#"cp -a "$2/first" "$2/third""#)?;
        // A restore leaves the files alone that have not changed.
        fs::rename(data.join("files"), here.join("deleted"))?;
        let restore = time_own(format!("volume restore {name} --snapshot first --yes"))?;
        let rsync = time_plain(r#"rsync -a "$1/" "$3/moved""#)?;
        let moved = time_own(format!("volume move {name} --to a2"))?;

        // This is refused while the old node deletes its copy.
        let remove = || self.cluster.run(&["volume", "rm", &name, "--erase", "--yes"]);
        wait_until("the volume is removed", 120, remove, |output| output.status.success());
        [&here, &there].into_iter().try_for_each(fs::remove_dir_all)?;
        Ok([(snapshot, copy), (second, links), (restore, copy_again), (moved, rsync)])
    }

    /// Returns the time of `work`, which finds nothing left to write on the disks.
    fn time(&self, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
        run(Command::new("sync").arg("-f").args(self.disks.iter().map(|disk| &disk.0)))?;
        let start = Instant::now();
        work()?;
        Ok(start.elapsed())
    }
}

fn fill(root: &Path, case: &Case) -> Result<()> {
    let mut content = vec![0; case.size as usize];
    let mut random = fastrand::Rng::new();
    for number in 0..case.files {
        let directory = root.join((number / FILES_PER_DIRECTORY).to_string());
        fs::create_dir_all(&directory)?;
        random.fill(&mut content);
        fs::write(directory.join(number.to_string()), &content)?;
    }
    Ok(())
}
