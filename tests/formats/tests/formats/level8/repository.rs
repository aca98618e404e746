//! The cluster's repository: the registry's section, and the backups of volumes.

use crate::fixtures::{TIMEOUT, restore_state, start_cluster, unpack_repository};
use std::{fs, process::Command};
use wharf_identity::RepositoryKey;
use wharf_replicated::backup::{REGISTRY_TAG, Section, format_backup_owner, parse_backup_owner};
use wharf_tests::{Cluster, wait_until};

/// Key that the client derives from the repository's password.
const KEY: [u8; 32] = [
    0x95, 0x80, 0xd4, 0x13, 0xc2, 0x20, 0xac, 0x1a, 0x42, 0x44, 0x5b, 0x55, 0x5e, 0xd2, 0xa7, 0xe2, 0xa9,
    0x22, 0xd2, 0xcf, 0x44, 0x72, 0x50, 0x72, 0x1c, 0x5b, 0x44, 0x38, 0x40, 0xe2, 0x8e, 0xbd,
];

/// `wharf machine add --restore` needs SSH and systemd, so the test calls restic as that command does.
#[test]
fn the_state_and_the_registry_return_from_the_repository() {
    let mut cluster = start_cluster(0);
    restore_state(&mut cluster, 8);
    assert!(cluster.run_line("rollout history shop").contains("rolled back"));

    let password = RepositoryKey::from_bytes(&KEY).unwrap().derive_password(&Section::Registry.to_path());
    let mut restic = Command::new("restic");
    restic.args(["restore", "latest", "--no-cache", "--verify", "--tag", REGISTRY_TAG]);
    restic.args(["--repo", &Section::Registry.locate(&cluster.path("repository"))]);
    restic.args(["--target", &cluster.path("registry/store")]).env("RESTIC_PASSWORD", password);
    let output = restic.output().expect("run restic");
    assert!(output.status.success(), "{output:?}");

    cluster.restart_registry();
    // This reads and verifies each blob.
    cluster.run_line(&format!("image save idle:1 -o {}", cluster.path("idle.tar")));
    assert!(cluster.run_line("registry user ls").contains("builder"));
    expect_offer_of_backups(&cluster);
}

/// Checks that a repository from before nightly backups is a problem until an admin decides about them.
fn expect_offer_of_backups(cluster: &Cluster) {
    let read_status =
        || String::from_utf8(cluster.run(&["status", "-o", "json"]).stdout).expect("it is text");
    let is_offered = |status: &String| status.contains("nightly-backups-off");
    wait_until("nightly backups are offered", TIMEOUT, read_status, is_offered);
    let problems = String::from_utf8(cluster.run(&["status"]).stdout).expect("it is text");
    for command in ["backup --volumes nightly", "backup --volumes off"] {
        assert!(problems.contains(&format!("wharf {command}")), "{problems}");
        cluster.run_line(command);
        wait_until("the offer ends", TIMEOUT, read_status, |status| {
            status.contains("problems") && !is_offered(status)
        });
    }
}

#[test]
fn a_volume_and_a_directory_of_a_node_return_from_the_repository() {
    let cluster = start_cluster(1);
    cluster.run_line(&format!("backup {}", unpack_repository(&cluster, 8)));
    let volumes = cluster.agent_dirs(0).1.join("volumes");
    for (name, file, text) in [("shop_data", "file", "saved\n"), ("shop_media", "photo", "photo\n")] {
        cluster.run_line(&format!("volume create {name} --node a1"));
        cluster.run_line(&format!("volume restore {name} --backup latest --yes"));
        assert_eq!(fs::read_to_string(volumes.join(name).join("_data").join(file)).unwrap(), text);
    }
}

/// Repositories have such tags, so the texts never change. The fixture has no path with unusual characters.
#[test]
fn the_tag_of_a_backup_keeps_naming_the_directory_of_its_node() {
    for (stored, stack, path) in [
        ("shop", "shop", None),
        ("shop.bind.2f7372762f612c62", "shop", Some("/srv/a,b")),
        ("my.bind.shop.bind.2f636166c3a9", "my.bind.shop", Some("/caf\u{e9}")),
    ] {
        assert_eq!(parse_backup_owner(stored), (stack.to_owned(), path.unwrap_or_default().to_owned()));
        assert_eq!(format_backup_owner(stack, path), stored);
    }
}
