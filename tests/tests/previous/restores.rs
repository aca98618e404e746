//! Restores that an agent of the previous release has left unfinished.

use crate::programs::{TIMEOUT, replace_agent, start_previous};
use std::{fs, process::Command};
use wharf_tests::{import_busybox, program_directory, wait_until};

fn run(directory: &str, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().expect("run sh");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_restore_that_the_previous_agent_cannot_end_is_undone_after_its_upgrade() {
    let mut cluster = start_previous(1, 1);
    let (path, plain) = (cluster.path("path"), cluster.path("a1/volumes/plain/_data"));
    fs::create_dir(&path).expect("create a directory");
    cluster.run_line("volume create plain --node a1");
    cluster.run_line(&format!("volume create rooted --node a1 -o type=none -o o=bind -o device={path}"));
    cluster.run_line(&format!("run --rm -v plain:/a -v rooted:/b {} true", import_busybox(&cluster, "1")));
    let write = |text: &str| {
        for directory in [&plain, &path] {
            run(directory, &format!("for file in $(seq 20); do echo {text} >$file; done"));
        }
    };
    let read = || [&plain, &path].map(|directory| run(directory, "cat * | uniq -c | xargs"));
    write("saved");
    cluster.run_line("volume snapshot plain rooted --name one");
    write("later");

    // The first volume is restored. Neither the restore of the second nor its undo can delete this file.
    run(&path, "chattr +i 9");
    let failed = cluster.run(&["volume", "restore", "plain", "rooted", "--snapshot", "one", "--yes"]);
    cluster.kill_agent(0);
    run(&path, "chattr -i 9");
    assert!(String::from_utf8_lossy(&failed.stderr).contains("rooted may stay restored"), "{failed:?}");
    assert!(run(&cluster.path("a1/volumes"), "cat rooted/restore").starts_with("rewriting "));

    replace_agent(&mut cluster, 0, program_directory());
    let list_phases = || run(&cluster.path("a1/volumes"), "find . -maxdepth 2 -name restore");
    wait_until("the restore ends", 2 * TIMEOUT, list_phases, String::is_empty);
    assert_eq!(read(), ["20 later\n"; 2]);
    cluster.wait_for_output("volume restore plain rooted --snapshot one --yes", &[]);
    assert_eq!(read(), ["20 saved\n"; 2]);
}
