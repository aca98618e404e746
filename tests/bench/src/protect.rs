//! Costs of backups and restore points, for a small database beside many files that do not change.

mod own_build;

use crate::report::{Report, Spread, report_times};
use anyhow::{Context, Result, ensure};
use clap::Args;
use nix::sys::statvfs::statvfs;
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, sleep},
    time::{Duration, Instant, SystemTime},
};
use wharf_tests::{Cluster, Options, fetch, import_busybox, import_hello, wait_until};

/// Arguments of `protect`.
#[derive(Args, Debug)]
pub struct ProtectArgs {
    /// Number of backups, and of updates with and without a restore point
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=20))]
    rounds: u64,

    /// Sizes of the unchanged files in GB. The machine's disk needs 3.5 times the largest size
    #[arg(long, value_delimiter = ',', default_value = "1,10", value_parser = clap::value_parser!(u64).range(1..=100))]
    sizes: Vec<u64>,

    /// Measure only the backups, the restore points, or the point of an own build
    #[arg(long, value_parser = ["backups", "points", "own-build"])]
    only: Option<String>,
}

const MB: u64 = 1_000_000;
const TABLES: u64 = 30;
const TABLE_SIZE: u64 = 10 * MB;
const UPLOAD_SIZE: u64 = 300_000;
const UPLOADS_PER_DIRECTORY: u64 = 500;
/// Distance between the pages that a day's work changes. Hardly any chunk of restic is smaller.
const CHANGE_DISTANCE: usize = 512 << 10;
/// Published port of the application on the only node.
const ADDRESS: &str = "10.88.0.31:8080";
const SKIP_POINT: &str = "--no-restore-point";
const TIMEOUT_SECONDS: u64 = 120;

/// ext4 for the volumes of the node, whose free space nothing else changes. It is unmounted on drop.
struct Disk(PathBuf);

impl Disk {
    fn mount(cluster: &Cluster, node: &str, bytes: u64) -> Result<Self> {
        let (file, directory) =
            (cluster.path(&format!("{node}.img")), cluster.path(&format!("{node}/volumes")));
        File::create_new(&file)?.set_len(bytes)?;
        fs::create_dir_all(&directory)?;
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0", &file]))?;
        run(Command::new("mount").args(["-o", "loop,noinit_itable", &file, &directory]))?;
        Ok(Disk(directory.into()))
    }

    /// Returns the most space in MB that `work` has taken at any time.
    fn watch(&self, work: impl FnOnce()) -> f64 {
        let measure = || {
            let disk = statvfs(&self.0).expect("the disk is mounted");
            disk.blocks_available() as f64 * disk.fragment_size() as f64 / MB as f64
        };
        let before = measure();
        before - sample(measure, work).into_iter().fold(before, f64::min)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The results are known already.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// Application with its database.
struct Wiki {
    disk: Disk,
    cluster: Cluster,
    database_image: String,
    tables: PathBuf,
    uploads: PathBuf,
}

impl Wiki {
    fn start(gigabytes: u64, rounds: u64) -> Result<Self> {
        let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
        // As on a real server, there is no room for a copy of 10 GB.
        let disk = Disk::mount(&cluster, "a1", (gigabytes * 1100 + 2500 + rounds * 400) * MB)?;
        let [tables, uploads] = ["tables", "uploads"].map(|name| disk.0.join(format!("wiki_{name}/_data")));
        let wiki = Wiki { database_image: import_busybox(&cluster, "1"), disk, cluster, tables, uploads };
        wiki.cluster.apply(&wiki.create_stack(&import_hello(&wiki.cluster, "1")));
        let mut random = fastrand::Rng::new();
        let mut create = |path: PathBuf, bytes: u64| -> Result<File> {
            let mut content = vec![0; bytes as usize];
            random.fill(&mut content);
            let file = File::create(path)?;
            file.write_all_at(&content, 0)?;
            Ok(file)
        };
        for number in 0..gigabytes * 1000 * MB / UPLOAD_SIZE {
            let directory = wiki.uploads.join((number / UPLOADS_PER_DIRECTORY).to_string());
            fs::create_dir_all(&directory)?;
            let file = create(directory.join(number.to_string()), UPLOAD_SIZE)?;
            file.set_modified(SystemTime::now() - Duration::from_secs(7 * 24 * 3600))?;
        }
        for number in 0..TABLES {
            create(wiki.tables.join(number.to_string()), TABLE_SIZE)?;
        }
        nix::unistd::syncfs(File::open(&wiki.disk.0)?)?;
        Ok(wiki)
    }

    /// Gives the cluster a repository, and makes the first backup.
    fn add_repository(&self) -> Result<()> {
        let repository = self.cluster.path("repository");
        fs::create_dir(&repository)?;
        let password = self.cluster.write_file("password", "a password for the benchmark");
        self.cluster.run_ok(&["backup", "--repository", &repository, "--password-file", &password]);
        self.back_up();
        Ok(())
    }

    /// The database overwrites a page 20 times a second, and notes the time in hundredths of a second.
    fn create_stack(&self, image: &str) -> String {
        format!(
            r#"name: wiki
services:
  app:
    image: {image}
    init: true
    ports: ["8080:80"]
    volumes: ["uploads:/uploads"]
    depends_on: [db]
  db:
    image: {database}
    init: true
    volumes: ["tables:/data"]
    command:
      - sh
      - -c
      - |
        while usleep 50000; do
          dd if=/dev/urandom of=/data/$$((RANDOM % {TABLES})) bs=8k count=1 seek=$$((RANDOM % 1200)) conv=notrunc 2>/dev/null
          read time _ </proc/uptime
          echo $${{time/./}} >>/data/times
        done
volumes:
  uploads:
  tables:
"#,
            database = self.database_image
        )
    }

    fn back_up(&self) {
        self.cluster.run_line("volume backup --stack wiki");
    }

    /// Changes pages in all parts of the database, and writes them to the disk.
    fn work_for_a_day(&self) -> Result<()> {
        for number in 0..TABLES {
            let table = File::options().write(true).open(self.tables.join(number.to_string()))?;
            for offset in (0..TABLE_SIZE).step_by(CHANGE_DISTANCE) {
                table.write_all_at(&fastrand::u128(..).to_le_bytes(), offset)?;
            }
        }
        Ok(nix::unistd::syncfs(File::open(&self.tables)?)?)
    }

    /// Runs restic with a repository and a cache of its own.
    fn run_restic(&self, args: &[&Path]) -> Result<()> {
        let mut restic = Command::new("restic");
        restic.args(["--quiet", "--repo", &self.cluster.path("plain")]);
        restic.args(["--cache-dir", &self.cluster.path("plain-cache")]);
        run(restic.args(["--password-file", &self.cluster.path("password")]).args(args))
    }

    /// Returns the longest time between two writes of the database during `work`.
    fn watch_writes(&self, work: impl FnOnce()) -> Duration {
        let read = || -> Vec<u64> {
            let text = fs::read_to_string(self.tables.join("times")).unwrap_or_default();
            text.lines().filter_map(|line| line.parse().ok()).collect()
        };
        let before = read().len().saturating_sub(1);
        work();
        let after = read().len();
        let times = wait_until("the database writes", TIMEOUT_SECONDS, read, |times| times.len() > after);
        let pause = times[before..].windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max();
        Duration::from_millis(pause.unwrap_or_default() * 10)
    }

    /// Returns the longest time between two responses of the application during `work`.
    fn watch_responses(&self, work: impl FnOnce()) -> Duration {
        let host = self.cluster.client_host();
        let request = || fetch(host, ADDRESS).ok().map(|_| Instant::now());
        let wait = || wait_until("the application responds", TIMEOUT_SECONDS, request, Option::is_some);
        let mut responses = vec![wait()];
        responses.extend(sample(request, work));
        responses.push(wait());
        let times = Vec::from_iter(responses.into_iter().flatten());
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &ProtectArgs, report: &mut Report) -> Result<()> {
    let is_wanted = |part: &str| args.only.as_deref().is_none_or(|only| only == part);
    if is_wanted("own-build") {
        own_build::measure(&Wiki::start(/* gigabytes */ 0, args.rounds)?, args.rounds, report)?;
    }
    if !is_wanted("backups") && !is_wanted("points") {
        return Ok(());
    }
    for &gigabytes in &args.sizes {
        let wiki = Wiki::start(gigabytes, args.rounds)?;
        wiki.add_repository()?;
        let case = format!("{gigabytes} GB");
        if is_wanted("backups") {
            measure_backups(&wiki, args.rounds, &case, report)?;
        }
        if is_wanted("points") {
            measure_points(&wiki, args.rounds, &case, report)?;
        }
    }
    Ok(())
}

fn measure_backups(wiki: &Wiki, rounds: u64, case: &str, report: &mut Report) -> Result<()> {
    let run_plain = || wiki.run_restic(&[Path::new("backup"), &wiki.tables, &wiki.uploads]);
    wiki.run_restic(&[Path::new("init")])?;
    run_plain()?;
    let (mut plain, mut own, mut pauses, mut spaces) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        wiki.work_for_a_day()?;
        let start = Instant::now();
        run_plain()?;
        plain.push(start.elapsed());
        wiki.work_for_a_day()?;
        pauses.push(wiki.watch_writes(|| {
            spaces.push(wiki.disk.watch(|| {
                let start = Instant::now();
                wiki.back_up();
                own.push(start.elapsed());
            }));
        }));
    }
    report_spread(report, &format!("{case}: further MB on the node for a backup"), spaces);
    report_times(report, &format!("{case}: plain restic"), &plain);
    report_times(report, &format!("{case}: backup"), &own);
    let ratios = own.iter().zip(&plain).map(|(own, plain)| own.div_duration_f64(*plain));
    report_spread(report, &format!("{case}: backup, in times of plain restic"), ratios);
    report_times(report, &format!("{case}: longest time between two writes during a backup"), &pauses);
    Ok(())
}

fn measure_points(wiki: &Wiki, rounds: u64, case: &str, report: &mut Report) -> Result<()> {
    let mut version = 1;
    let mut update = |options: &[&str]| -> Result<(Duration, f64)> {
        version += 1;
        let image = import_hello(&wiki.cluster, &version.to_string());
        let file = wiki.cluster.write_file("stack.yaml", &wiki.create_stack(&image));
        let command = [&["apply", "--yes", "-f", file.as_str()][..], options].concat();
        wiki.work_for_a_day()?;
        let mut space = 0.0;
        let outage = wiki.watch_responses(|| space = wiki.disk.watch(|| drop(wiki.cluster.run_ok(&command))));
        Ok((outage, space))
    };
    let (mut without, mut with, mut spaces) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        without.push(update(&[SKIP_POINT])?.0);
        let (outage, space) = update(&[])?;
        with.push(outage);
        spaces.push(space);
    }
    report_spread(report, &format!("{case}: further MB on the node for a restore point"), spaces);
    report_times(report, &format!("{case}: outage of an update without a restore point"), &without);
    report_times(report, &format!("{case}: outage of an update with a restore point"), &with);
    let added =
        Vec::from_iter(with.iter().zip(&without).map(|(with, without)| with.saturating_sub(*without)));
    report_times(report, &format!("{case}: outage that the point adds"), &added);
    Ok(())
}

/// Returns the results of `measure`, which another thread calls every 20 ms during `work`.
fn sample<T: Send>(measure: impl Fn() -> T + Sync, work: impl FnOnce()) -> Vec<T> {
    /// Also ends the thread if the work panics.
    struct Ending<'a>(&'a AtomicBool);
    impl Drop for Ending<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut samples = Vec::new();
            while !has_ended.load(Ordering::Relaxed) {
                samples.push(measure());
                sleep(Duration::from_millis(20));
            }
            samples
        });
        let ending = Ending(&has_ended);
        work();
        drop(ending);
        sampler.join().expect("a measurement does not panic")
    })
}

fn report_spread(report: &mut Report, what: &str, values: impl IntoIterator<Item = f64>) {
    let spread = Spread::of(values);
    let Spread { median, min, max, rounds } = &spread;
    println!("{what}: median {median:.2}, min {min:.2}, max {max:.2} ({rounds} rounds)");
    report.add(what, &spread);
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
