//! Random migrations on disks from roomy to full. Each ends with exactly the earlier tree, unless its point
//! was refused.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use wharf_proto::v1::StepFailure;

use super::super::classify_failure;
use super::{Disk, MIB, Node};

const SIZES: [usize; 7] = [0, 1, 33, 4096, 70_000, MIB, 3 * MIB];
const FILES: usize = 24;

fn choose_path(rng: &mut Rng) -> String {
    let number = rng.usize(..FILES);
    format!("{}/{number}", ["a", "b", "b/c"][number % 3])
}

fn create_file(node: &Node, rng: &mut Rng, path: &str) {
    node.write(path, SIZES[rng.usize(..SIZES.len())]);
    let file = File::options().write(true).open(node.data.join(path)).unwrap();
    if rng.u8(..5) == 0 {
        file.write_all_at(b"end", 8 * MIB as u64).unwrap();
    }
    if rng.bool() {
        xattr::set(node.data.join(path), "user.kind", &rng.u64(..).to_le_bytes()).unwrap();
    }
    let age = [0, 60, 400 * 24 * 3600][rng.usize(..3)];
    file.set_modified(SystemTime::now() - Duration::from_secs(age)).unwrap();
}

/// Makes random changes. Those for which a file or the space is missing fail, as they would in a migration.
fn change(node: &Node, rng: &mut Rng, count: usize) {
    let mut script = String::new();
    for _ in 0..count {
        let (one, other) = (choose_path(rng), choose_path(rng));
        script += &match rng.u8(..13) {
            0 | 1 => format!("echo {} 1<> {one}", rng.u64(..)),
            2 => format!("t=$(stat -c %y {one}) && echo {} 1<> {one} && touch -d \"$t\" {one}", rng.u64(..)),
            3 => format!("echo more >> {one}"),
            4 => format!("truncate -s 100 {one}"),
            5 => format!("mv {one} {other}"),
            6 => format!("mv {one} swap && mv {other} {one}; mv swap {other}"),
            7 => format!("ln -f {one} {other}"),
            8 => format!("rm {one}"),
            9 => format!("cp {one} copy && mv copy {other}"),
            10 => format!("chown {}:7 {one}; chmod {:o} {one}", rng.u16(..), rng.u16(..0o10_000)),
            11 => format!("ln -sfn ../{one} link{}", rng.u8(..3)),
            _ => "mv b/c moved && mkdir b/c && mv moved/* b/c; mv -T moved old".to_owned(),
        };
        script += " || true\n";
    }
    node.run(&format!("exec 2>/dev/null; set +e\n{script}"));
}

/// Returns whether the point was taken.
fn migrate_and_return(seed: u64) -> bool {
    let mut rng = Rng::with_seed(seed);
    let node = Node::new(Disk::Ext4, 160);
    for _ in 0..FILES * 2 {
        let path = choose_path(&mut rng);
        create_file(&node, &mut rng, &path);
    }
    // An older point shares copies with the new one.
    if rng.bool() {
        node.take("r0");
        node.store().settle("r0").unwrap();
    }
    change(&node, &mut rng, 6);
    let has_backup = seed.is_multiple_of(4);
    if has_backup {
        node.back_up();
        change(&node, &mut rng, 3);
    }
    let free = if has_backup { 60 } else { [150, 50, 40, 30, 20, 5][rng.usize(..6)] };
    node.fill(&node.volumes.join("other"), (free * MIB) as u64);
    let old = node.describe();
    let taken = node.try_to_take("r1");
    node.check_links();
    assert_eq!(node.describe(), old, "seed {seed}");
    if let Err(error) = taken {
        assert_eq!(classify_failure(&error.into()), Some(StepFailure::NoRoom), "seed {seed}");
        return false;
    }
    change(&node, &mut rng, 40);
    // Files of a backup need room for their download.
    if !has_backup && rng.bool() {
        node.fill(&node.data.join("temporary"), 0);
    }
    let migrated = node.describe();
    node.return_to("r1", "r2");
    assert_eq!(node.describe(), old, "seed {seed}");
    // The return has failed on another node.
    node.step("r1", |step| step.undo("r2").unwrap());
    node.check_links();
    assert_eq!(node.describe(), migrated, "seed {seed}");
    node.store().remove("r2").unwrap();
    node.return_to("r1", "r3");
    assert_eq!(node.describe(), old, "seed {seed}");

    // Each point that is still listed is whole, whatever the application writes.
    node.store().settle("r1").unwrap();
    fs::remove_file(node.volumes.join("other")).unwrap();
    change(&node, &mut rng, 10);
    if node.list().contains(&"r1".to_owned()) {
        node.return_to("r1", "r4");
        assert_eq!(node.describe(), old, "seed {seed}");
    }
    node.return_to("r3", "r5");
    assert_eq!(node.describe(), migrated, "seed {seed}");
    true
}

#[test]
fn a_migration_is_taken_back_exactly_or_never_starts() {
    let first = std::env::var("WHARF_NEW_SEED").map_or(1, |seed| seed.parse().unwrap());
    let taken = (first..first + 24).filter(|seed| migrate_and_return(*seed)).count();
    assert!(taken > 0 && (first != 1 || taken < 24), "{taken} points were taken");
}
