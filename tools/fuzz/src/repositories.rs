//! Fuzz target for the addresses of Git repositories, and for the lists of references that their servers
//! send.

use wharf_leader::sources::{Listing, Remote};

/// Parses the first line as an address, the second as the address of a submodule, and all as a list. `git`
/// must get the address that was checked, and nothing that it could take for an option.
pub fn check(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut lines = text.lines();
    if let Ok(remote) = Remote::parse(lines.next().unwrap_or_default()) {
        let submodule = remote.join(lines.next().unwrap_or_default());
        for remote in submodule.into_iter().chain([remote]) {
            let printed = remote.to_string();
            assert!(!printed.starts_with('-') && !printed.contains([' ', '\'', '"', '$', '\\']), "{printed}");
            // The usual form can be longer than the limit.
            if let Ok(again) = Remote::parse(&printed) {
                assert_eq!(again, remote);
            }
        }
    }
    for (name, commit) in Listing::parse(&text).commits {
        assert!(name.starts_with("refs/") && !name.contains(char::is_control), "{name}");
        assert!(commit.bytes().all(|byte| byte.is_ascii_hexdigit()), "{commit}");
    }
}

/// Returns an address of each form, and a list.
pub fn seeds() -> Vec<Vec<u8>> {
    let commit = "1a".repeat(20);
    [
        "git@forge.example:team/shop.git\n../lib.git",
        "ssh://git@[::1]:2222/~/shop\n./lib",
        "https://forge.example:8443/team/shop%20a.git\nhttp://other.example/lib",
        &format!("ref: refs/heads/main\tHEAD\n{commit}\trefs/heads/main\n{commit}\trefs/tags/v1^{{}}\n"),
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}
