//! Checks the names under which feature level 8 stores backups. Repositories have them, so the expected texts
//! never change. The tests for the records of adoptions and for restic's tags are beside their readers, in
//! the agent and the client.

use wharf_cluster::backup::{REGISTRY_TAG, Section, format_backup_owner, parse_backup_owner};

#[test]
fn the_registry_keeps_its_place_in_the_repository() {
    // The password is derived from the path.
    assert_eq!(Section::Registry.to_path(), "registry");
    assert_eq!(Section::Registry.locate("/mnt/nas/wharf/"), "/mnt/nas/wharf/registry");
    assert_eq!(REGISTRY_TAG, "wharf-registry");
}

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
