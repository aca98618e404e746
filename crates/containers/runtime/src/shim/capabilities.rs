//! Drops the capabilities of a container's process. The process does this itself after it has loaded the
//! system call filter, because loading a filter without `no_new_privs` needs CAP_SYS_ADMIN.

use caps::errors::CapsError;
use caps::{CapSet, Capability, CapsHashSet};

/// Drops all capabilities except `names`, which have the form `CAP_…`. The bounding set keeps them for every
/// user. The effective and permitted sets keep them only for root, as they would after an exec.
pub(crate) fn keep_only(names: &[String], uid: u32) -> Result<(), CapsError> {
    let capabilities: CapsHashSet = names.iter().filter_map(|name| name.parse::<Capability>().ok()).collect();
    // The bounding set comes first, because changing it needs CAP_SETPCAP, which may be dropped below.
    for cap in caps::read(None, CapSet::Bounding)?.difference(&capabilities) {
        caps::drop(None, CapSet::Bounding, *cap)?;
    }
    let none = CapsHashSet::new();
    let effective = if uid == 0 { &capabilities } else { &none };
    caps::clear(None, CapSet::Ambient)?;
    caps::set(None, CapSet::Inheritable, &none)?;
    // The effective set must always be a subset of the permitted set, so it is reduced first.
    caps::set(None, CapSet::Effective, effective)?;
    caps::set(None, CapSet::Permitted, effective)?;
    Ok(())
}
