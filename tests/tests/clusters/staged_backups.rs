//! Backups of a volume that does not fit on its ext4 twice, while programs change its files.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use nix::libc;
use serde_json::Value;
use wharf_tests::{Cluster, Options, Process, import_busybox, wait_for, wait_until};

use crate::volume_limits::{Disk, run};

/// Runs restic. A backup of the large volume waits before and after that while the file of this name exists.
/// So does a check. The file `calls` gets each command.
const RESTIC: &str = r#"#!/bin/sh
echo "$1" >>$RESTIC_REPOSITORY/calls
wait_for() { [ -e $1 ] || return 0; touch $1.reached; while [ -e $1 ]; do sleep 0.05; done; rm $1.reached; }
[ "$1" != check ] || wait_for $RESTIC_REPOSITORY/check
[ "$1" = backup ] && [ -d _data/films ] || exec /usr/bin/restic "$@"
wait_for $RESTIC_REPOSITORY/before
/usr/bin/restic "$@" >$RESTIC_REPOSITORY/output
code=$?
wait_for $RESTIC_REPOSITORY/after
cat $RESTIC_REPOSITORY/output
exit $code
"#;

struct Shop {
    cluster: Cluster,
    repository: PathBuf,
    /// Files of the volume `shop_large`.
    large: PathBuf,
    /// Files of the volume `shop_small`.
    small: PathBuf,
}

impl Shop {
    /// Starts a backup of both volumes, and returns it when restic has reached `gate`.
    fn start_backup(&self, gate: &str) -> Process {
        self.start_job(&["volume", "backup", "--stack", "shop"], gate)
    }

    fn start_job(&self, args: &[&str], gate: &str) -> Process {
        fs::write(self.repository.join(gate), "").expect("write a file");
        let command = self.cluster.client_command(args);
        let log = self.cluster.path(&format!("backup-{}.log", fastrand::u64(..)));
        let backup = Process::spawn(command, Path::new(&log));
        self.wait_for_gate(gate, &backup);
        backup
    }

    fn wait_for_gate(&self, gate: &str, backup: &Process) {
        let reached = self.repository.join(format!("{gate}.reached"));
        wait_until("restic waits", 120, || backup.output(), |_| reached.exists());
    }

    /// Makes a backup, and calls `interfere` after the pause. Returns the number of repetitions.
    fn back_up(&self, interfere: impl FnOnce()) -> usize {
        let mut backup = self.start_backup("before");
        interfere();
        fs::remove_file(self.repository.join("before")).expect("remove a file");
        assert_eq!(wait_for("the backup", 240, || backup.exit_code()), 0, "{}", backup.output());
        backup.output().matches("copying again").count()
    }

    fn run_restic(&self, args: &[&str]) -> String {
        let mut restic = Command::new("restic");
        restic.env("RESTIC_PASSWORD", "word").args(["--no-cache", "--no-lock", "--repo"]);
        let output = restic.arg(&self.repository).args(args).output().expect("run restic");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Returns a file of the latest backup of a volume.
    fn read_saved(&self, volume: &str, path: &str) -> String {
        self.run_restic(&["dump", "--tag", volume, "latest", &format!("/_data/{path}")])
    }

    /// Counts the snapshots that are no backups, but that `restic restore latest` could pick.
    fn count_attempts(&self) -> usize {
        let all: Vec<Value> =
            serde_json::from_str(&self.run_restic(&["snapshots", "--json"])).expect("it is JSON");
        all.iter().filter(|snapshot| !snapshot["tags"].to_string().contains("shop_")).count()
    }

    fn count_snapshots(&self) -> usize {
        fs::read_dir(self.repository.join("snapshots")).expect("the repository exists").count()
    }
}

/// Sets the time of a file's last write to the same old one.
fn backdate(file: &File) {
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000)).expect("set the time");
}

fn create_old(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().expect("the path has a parent")).expect("create a directory");
    fs::write(path, content).expect("write a file");
    backdate(&open(path));
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).open(path).expect("open a file")
}

#[test]
fn a_backup_has_one_moment_without_a_copy_of_unchanged_files() {
    let directory = tempfile::tempdir().unwrap();
    let repository = directory.path().join("repository");
    fs::create_dir(&repository).unwrap();
    fs::write(directory.path().join("restic"), RESTIC).unwrap();
    fs::set_permissions(directory.path().join("restic"), Permissions::from_mode(0o755)).unwrap();
    let agent_path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_path, ..Options::with_real_disk() });
    let disk = Disk::mount_with_size(&cluster, "a1", "mkfs.ext4", 200 << 20);
    let (image, location) = (import_busybox(&cluster, "1"), repository.display());
    cluster.run_line(&format!("secret create word {}", cluster.write_file("password", "word")));
    cluster.apply(&format!(
        r#"name: shop
services:
  db:
    image: {image}
    command: [sh, -c, "while :; do echo x >>/large/lines; usleep 20000; echo x >>/small/lines; done"]
    stop_signal: SIGKILL
    volumes: [large:/large, small:/small]
volumes:
  large: &saved {{x-wharf-backup: {{repository: {location}, secrets: {{password: word}}}}}}
  small: *saved
secrets: {{word: {{external: true}}}}
"#
    ));
    let [large, small] =
        ["large", "small"].map(|name| cluster.agent_dirs(0).1.join(format!("volumes/shop_{name}/_data")));
    let mut shop = Shop { cluster, repository, large, small };
    for number in 0..10 {
        create_old(&shop.large.join(format!("films/{number}")), &vec![number + 1; 11 << 20]);
    }
    for name in ["cache/a", "cache/b", "docs/a", "linked", "db/table", "log/old"] {
        create_old(&shop.large.join(name), b"old");
    }
    shop.cluster.expect_refusal("volume snapshot shop_large", "MiB of disk space");

    check_changed_names(&shop);
    check_hidden_writes(&shop);
    check_calls(&shop);
    check_discarded_attempts(&shop);
    check_interrupted_check(&mut shop);
    check_killed_agent(&mut shop);
    check_lack_of_space(&shop);
    drop(disk);
}

/// New, deleted, renamed and linked files need no second attempt.
fn check_changed_names(shop: &Shop) {
    let large = &shop.large;
    let repetitions = shop.back_up(|| {
        fs::write(large.join("films/new"), "").expect("write a file");
        fs::remove_file(large.join("cache/a")).expect("remove a file");
        fs::write(large.join("next"), "new").expect("write a file");
        fs::rename(large.join("next"), large.join("cache/b")).expect("replace a file");
        fs::rename(large.join("docs"), large.join("moved")).expect("rename a directory");
        fs::hard_link(large.join("linked"), large.join("../point")).expect("link a file");
    });
    let listed = shop.run_restic(&["ls", "--tag", "shop_large", "latest"]);
    let present = ["cache/a", "docs/a", "films/new", "moved/a"].map(|name| listed.contains(name));
    assert_eq!((repetitions, present), (0, [true, true, false, false]), "{listed}");
    assert_eq!(shop.read_saved("shop_large", "cache/b"), "old");
    let [first, second] =
        ["shop_large", "shop_small"].map(|name| shop.read_saved(name, "lines").lines().count());
    assert!(first == second || first == second + 1, "{first} and {second} lines");
}

/// Writes that are hard to see give all volumes a new moment.
fn check_hidden_writes(shop: &Shop) {
    let table = open(&shop.large.join("db/table"));
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: This creates a new mapping of an open file.
    let page = unsafe { libc::mmap(std::ptr::null_mut(), 3, access, libc::MAP_SHARED, table.as_raw_fd(), 0) };
    assert_ne!(page, libc::MAP_FAILED);
    // SAFETY: The mapping has three bytes, and is never removed.
    let write_page = |text: [u8; 3]| unsafe { page.cast::<[u8; 3]>().write_volatile(text) };
    // Further writes to the dirty page would not change the file's times.
    write_page(*b"mid");
    backdate(&table);
    let before = shop.count_snapshots();
    let repetitions = shop.back_up(|| {
        write_page(*b"new");
        fs::write(shop.small.join("later"), "new").expect("write a file");
    });
    assert_eq!(repetitions, 1, "a write to mapped memory");
    for (volume, path) in [("shop_large", "db/table"), ("shop_small", "later")] {
        assert_eq!(shop.read_saved(volume, path), "new", "{path}");
    }
    assert_eq!(shop.count_snapshots(), before + 2, "the first attempt is deleted");

    let log = open(&shop.large.join("log/old"));
    let rewrite = || {
        log.write_all_at(b"new", 0).expect("write a file");
        backdate(&log);
    };
    assert_eq!(shop.back_up(rewrite), 1, "a write with the old time");

    assert_eq!(shop.back_up(|| {}), 0);
    let output = fs::read_to_string(shop.repository.join("output")).expect("restic has run");
    let summary: Value = serde_json::from_str(output.lines().last().unwrap_or_default()).expect("it is JSON");
    assert!(summary["files_unmodified"].as_u64() >= Some(10), "restic reads unchanged files: {summary}");
}

/// Each run of restic costs half a second, so a usual backup has none to spare.
fn check_calls(shop: &Shop) {
    let calls = shop.repository.join("calls");
    fs::remove_file(&calls).expect("remove a file");
    let created = shop.cluster.run_line("volume backup shop_large");
    assert_eq!(fs::read_to_string(&calls).expect("restic has run"), "backup\ntag\n");
    let listed = shop.cluster.run_line("volume backups shop_large -o name");
    assert!(listed.lines().any(|id| created.contains(id)), "{created} is not among {listed}");
}

/// Neither a disturbed attempt nor a cancelled one stays in the repository.
fn check_discarded_attempts(shop: &Shop) {
    let pass = |gate: &str, next: &str, backup: &Process| {
        fs::write(shop.repository.join(next), "").expect("write a file");
        fs::remove_file(shop.repository.join(gate)).expect("remove a file");
        shop.wait_for_gate(next, backup);
    };
    let mut backup = shop.start_backup("before");
    create_old(&shop.large.join("log/old"), b"other");
    pass("before", "after", &backup);
    assert_eq!(shop.count_attempts(), 1);
    pass("after", "before", &backup);
    assert_eq!(shop.count_attempts(), 0);
    pass("before", "after", &backup);
    assert_eq!(shop.count_attempts(), 1);
    let jobs = shop.cluster.run_line("volume jobs");
    let id = jobs.lines().find(|line| line.contains("shop_large")).and_then(|line| line.split(' ').next());
    shop.cluster.run_line(&format!("volume cancel {}", id.expect("the job is listed")));
    assert_ne!(wait_for("the backup fails", 60, || backup.exit_code()), 0);
    wait_until("the attempt is deleted", 60, || shop.count_attempts(), |count| *count == 0);
    open_gate(shop, "after");
}

/// Opens a gate whose restic was killed.
fn open_gate(shop: &Shop, gate: &str) {
    fs::remove_file(shop.repository.join(gate)).expect("remove a file");
    // The script removes this itself if it has survived.
    let _ = fs::remove_file(shop.repository.join(format!("{gate}.reached")));
}

/// A check whose agent restarts says nothing about the repository.
fn check_interrupted_check(shop: &mut Shop) {
    let mut check = shop.start_job(&["volume", "check", "shop_large"], "check");
    shop.cluster.kill_agent(0);
    assert_ne!(wait_for("the check ends", 60, || check.exit_code()), 0);
    open_gate(shop, "check");
    shop.cluster.start_agent(0);
    let is_served = || shop.cluster.run(&["volume", "backups", "shop_large"]).status.success();
    wait_until("the agent is back", 60, is_served, |is_served| *is_served);
    assert!(!shop.cluster.events().iter().any(|event| event.action == "repository check failed"));
}

/// An attempt that nobody has checked is no backup.
fn check_killed_agent(shop: &mut Shop) {
    let list = |shop: &Shop| shop.cluster.run_line("volume backups shop_large -o name");
    let (listed, before) = (list(shop), shop.count_snapshots());
    // Other nodes know only the repository.
    let list_tagged = |shop: &Shop| shop.run_restic(&["snapshots", "--json", "--tag", "shop_large"]);
    let tagged = list_tagged(shop);
    let mut backup = shop.start_backup("after");
    assert_eq!((shop.count_snapshots(), list_tagged(shop)), (before + 1, tagged));
    shop.cluster.kill_agent(0);
    assert_ne!(wait_for("the backup fails", 60, || backup.exit_code()), 0);
    fs::remove_file(shop.repository.join("after")).expect("remove a file");
    shop.cluster.start_agent(0);
    let is_served = || shop.cluster.run(&["volume", "backups", "shop_large"]).status.success();
    wait_until("the agent is back", 60, is_served, |is_served| *is_served);
    assert_eq!(list(shop), listed);
    assert_eq!(shop.back_up(|| {}), 0);
    assert_eq!(shop.count_snapshots(), before + 2);
    let mounts = fs::read_to_string("/proc/self/mounts").expect("read the mounts");
    assert!(!mounts.contains(&shop.cluster.path("a1/volumes/")), "{mounts}");
}

/// What does not fit is refused with a way on.
fn check_lack_of_space(shop: &Shop) {
    let whiteout = shop.large.join("whiteout");
    run(&format!("mknod {} c 0 0", whiteout.display()));
    let cause = "all files have to be copied, because the volume has the layers of an overlay";
    shop.cluster.expect_refusal("volume backup shop_large", cause);

    let repository = format!("--repository {} --secret password=word", shop.repository.display());
    let restore = format!("volume restore shop_large --backup latest --yes {repository}");
    shop.cluster.expect_refusal(&restore, "restore again: wharf volume create shop_large --node a1");
    assert!(fs::symlink_metadata(&whiteout).is_ok());
    shop.cluster.run_line("down shop --yes");
    shop.cluster.run_line("volume rm shop_large --yes");
    wait_until("the volume is gone", 60, || shop.large.exists(), |exists| !exists);
    let create = || shop.cluster.run(&["volume", "create", "shop_large", "--node", "a1"]);
    wait_until("its name is free", 60, create, |output| output.status.success());
    shop.cluster.run_line(&restore);
    assert!(fs::read(shop.large.join("films/9")).expect("the file is restored") == vec![10; 11 << 20]);
}
