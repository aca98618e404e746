//! Drops the capabilities of a container's process. The process does this itself after it has loaded the
//! system call filter, because loading a filter without `no_new_privs` needs CAP_SYS_ADMIN.

use caps::errors::CapsError;
use caps::{CapSet, Capability, CapsHashSet};

/// Drops all capabilities except `names`, which have the form `CAP_…`. As after an exec, only root has them
/// in its effective set.
pub(crate) fn keep_only(names: &[String], uid: u32) -> Result<(), CapsError> {
    let capabilities: CapsHashSet = names.iter().filter_map(|name| name.parse::<Capability>().ok()).collect();
    // The order matters: changes of the bounding set need CAP_SETPCAP, which may be dropped below. There, the
    // effective set comes before the permitted set, because it must always be a part of that set.
    for cap in caps::read(None, CapSet::Bounding)?.difference(&capabilities) {
        caps::drop(None, CapSet::Bounding, *cap)?;
    }
    let none = CapsHashSet::new();
    let effective = if uid == 0 { &capabilities } else { &none };
    caps::clear(None, CapSet::Ambient)?;
    for (set, caps) in
        [(CapSet::Inheritable, &none), (CapSet::Effective, effective), (CapSet::Permitted, effective)]
    {
        caps::set(None, set, caps)?;
    }
    Ok(())
}
