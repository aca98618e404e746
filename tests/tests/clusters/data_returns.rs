//! Clients write numbered rows through updates and returns. No confirmed row may be lost, a return sets aside
//! exactly the later ones, and no version starts on the data of another.

mod kills;
mod ledger;
mod wiki;

use ledger::Entry;
use std::{fs, path::Path, time::Instant};
use wharf_tests::{fill_disk, wait_until};
use wiki::{BTRFS, EXT4, Layout, RETURN, Setup, Wiki, expect_parts};

const ALL_ENTRIES: &[Entry] = &[Entry::Route, Entry::Port, Entry::Loopback];

#[test]
fn ext4_returns_with_little_space_and_a_repository() {
    let wiki = Wiki::start(Setup {
        controllers: 1,
        formats: [EXT4, EXT4],
        layout: Layout::Together,
        entries: ALL_ENTRIES,
        has_health_check: true,
    });
    with_full_disk(&wiki, || {
        expect_parts(&wiki.run_failing(&wiki.format_apply(3)), &["space", "--no-restore-point"]);
    });
    wiki.expect(1, &[]);

    // The disk is too small for copies of these files.
    wiki.run_script(
        "cd /uploads; for file in film letter song; do yes $file | head -c 80000000 >>$file; done; sync film",
    );
    let hash_uploads = || wiki.run_script("cd /uploads; md5sum *");
    let original = hash_uploads();
    let output = wiki.run_failing(&wiki.format_apply(2));
    expect_parts(&output, &["MiB of disk space are missing", "wharf backup --repository"]);
    wiki.expect(1, &[]);
    assert_eq!(hash_uploads(), original);

    let repository = wiki.cluster.path("repository");
    fs::create_dir(&repository).unwrap();
    let password = wiki.cluster.write_file("password", "3f1c0b7a9d5e48c2a6b4d8e0f2a1c3b5");
    wiki.cluster.run_line(&format!("backup --repository {repository} --password-file {password}"));
    wiki.fail_update();
    assert_eq!(hash_uploads(), original);

    // The points give way, or the return lacks the space. It must change nothing.
    wiki.update();
    with_full_disk(&wiki, || expect_parts(&wiki.run_failing(RETURN), &["the data is unchanged"]));
    wiki.expect(3, &[]);
}

/// Runs `act` while the disk of a1 is full.
fn with_full_disk(wiki: &Wiki, act: impl FnOnce()) {
    let filler = fill_disk(Path::new(&wiki.cluster.path("a1/volumes")));
    act();
    fs::remove_file(filler).expect("remove a file");
}

#[test]
fn btrfs_returns_after_two_failures_and_a_new_secret_but_not_after_a_move() {
    let mut wiki = Wiki::start(Setup {
        controllers: 1,
        formats: [BTRFS, BTRFS],
        layout: Layout::Together,
        entries: &[Entry::Route],
        has_health_check: false,
    });
    wiki.fail_update();
    wiki.fail_renamed_update();
    wiki.update();

    wiki.password = "second";
    wiki.cluster.run_line(&wiki.format_apply(3));
    wiki.expect(3, &[]);
    let read_password = || wiki.cluster.run_line("exec wiki/db cat /run/secrets/password");
    expect_parts(&wiki.return_to(1), &["secret wiki_password has changed since the restore point"]);
    assert_eq!(read_password(), "first");
    wiki.return_to(3);
    assert_eq!(read_password(), "second");

    wiki.cluster.run_line("volume move wiki_rows --to a2");
    wiki.cluster.expect_refusal(RETURN, "has stayed on node a1");
    wiki.expect(3, &[]);
}

#[test]
fn a_node_that_has_not_heard_of_the_hold_does_not_reach_the_fixed_address() {
    let mut wiki = Wiki::start(Setup {
        controllers: 1,
        formats: [EXT4, EXT4],
        layout: Layout::WithFixedAddress,
        entries: &[Entry::Route],
        has_health_check: true,
    });
    // Its proxy goes on with the routes that it has.
    wiki.cluster.kill_agent(1);
    wiki.fail_update();
}

#[test]
fn a_standby_takes_over_with_the_returned_data() {
    let mut wiki = Wiki::start(Setup {
        controllers: 1,
        formats: [EXT4, BTRFS],
        layout: Layout::WithStandby,
        entries: &[Entry::Port],
        has_health_check: false,
    });
    wait_for_copies(&wiki);
    wiki.fail_update();
    wiki.update();
    wait_for_copies(&wiki);
    wiki.return_to(1);

    let copied = wiki.ledger.lock().confirmed.clone();
    wait_for_copies(&wiki);
    wiki.cluster.cut_power(0);
    wiki.cluster.wait_for_output("node down a1 --yes", &[]);
    wiki.cluster.wait_for_failover("a1", "wiki/app", 1);
    {
        // A failover may lose the last rows.
        let mut record = wiki.ledger.lock();
        record.rows.values_mut().for_each(|rows| rows.retain(|row| copied.contains(row)));
        record.confirmed = copied;
    }
    wiki.expect_return(1);
    wiki.cluster.expect_refusal(RETURN, "has stayed on node a1");

    // The tasks that were replaced on a1 prevent a return, until a person says that they do not run.
    wiki.cluster.run_line("node down a1 --yes");
    wiki.fail_update();
}

/// Waits until the standby has all that was written to both volumes before this call.
fn wait_for_copies(wiki: &Wiki) {
    let start = Instant::now();
    let read_age = |line: &str| line.split_once(" (standby, ")?.1.split_once("s old)")?.0.parse::<u64>().ok();
    let are_recent = |list: &String| {
        list.lines().filter_map(read_age).filter(|age| age + 1 < start.elapsed().as_secs()).count() == 2
    };
    wait_until("the standby has recent copies", 120, || wiki.cluster.run_line("volume ls"), are_recent);
}
