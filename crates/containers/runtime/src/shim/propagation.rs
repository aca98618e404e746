//! Sets the propagation of a container's bind mounts: whether mounts that are created below them on one side
//! appear on the other. libcontainer ignores this setting.

use std::io;
use std::path::PathBuf;

use nix::mount::{MsFlags, mount};

/// Returns the mount flags of a propagation option in the OCI spec.
pub(crate) fn parse_propagation(option: &str) -> Option<MsFlags> {
    Some(match option {
        "private" => MsFlags::MS_PRIVATE,
        "rprivate" => MsFlags::MS_PRIVATE | MsFlags::MS_REC,
        "shared" => MsFlags::MS_SHARED,
        "rshared" => MsFlags::MS_SHARED | MsFlags::MS_REC,
        "slave" => MsFlags::MS_SLAVE,
        "rslave" => MsFlags::MS_SLAVE | MsFlags::MS_REC,
        _ => return None,
    })
}

/// Sets the propagation of mount points. The caller must be in the mount namespace of a created container.
pub(super) fn set(mounts: &[(PathBuf, String)]) -> io::Result<()> {
    // The container's root is the root of the namespace by now, so symbolic links cannot lead out of it.
    for (target, option) in mounts {
        let flags = parse_propagation(option).ok_or(io::ErrorKind::InvalidInput)?;
        mount(None::<&str>, target, None::<&str>, flags, None::<&str>)
            .map_err(|error| io::Error::other(format!("{option} for {}: {error}", target.display())))?;
    }
    Ok(())
}
