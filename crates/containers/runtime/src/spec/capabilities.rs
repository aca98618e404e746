//! Capabilities of containers: Docker's default set, with additions and removals.

use std::collections::{BTreeSet, HashSet};

use libcontainer::oci_spec::runtime::{Capability, LinuxCapabilities};

use super::error::SpecError;

/// Capabilities that Docker grants by default.
pub const DEFAULT_CAPABILITIES: [&str; 14] = [
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

/// Returns the names (`CAP_...`) of the default capabilities, with those in `add` and without those in
/// `drop`.
///
/// `available` has the capabilities that this host can grant. The starting set depends on the name `ALL`:
///
/// * in `add`, or in both lists: all available capabilities
/// * only in `drop`: none
/// * in neither: the available ones of Docker's defaults
///
/// The other names are applied to that set. A name in both lists is granted.
pub(crate) fn choose_capabilities(
    add: &[String],
    drop: &[String],
    available: &BTreeSet<String>,
) -> Result<BTreeSet<String>, SpecError> {
    let added = parse_capabilities("cap_add", add)?;
    let dropped = parse_capabilities("cap_drop", drop)?;
    if let Some(cap) = added.names.iter().find(|c| !available.contains(*c)) {
        return Err(SpecError::Host(format!("cannot grant {cap} (cap_add): the agent does not have it")));
    }
    let mut granted: BTreeSet<String> = match (added.all, dropped.all) {
        (true, _) => available.clone(),
        (false, true) => BTreeSet::new(),
        (false, false) => {
            DEFAULT_CAPABILITIES.iter().map(|c| (*c).to_owned()).filter(|c| available.contains(c)).collect()
        }
    };
    granted.retain(|cap| !dropped.names.contains(cap));
    granted.extend(added.names);
    Ok(granted)
}

#[derive(Default)]
struct ParsedCapabilities {
    all: bool,
    names: BTreeSet<String>,
}

fn parse_capabilities(field: &'static str, list: &[String]) -> Result<ParsedCapabilities, SpecError> {
    let mut parsed = ParsedCapabilities::default();
    for text in list {
        let upper = text.to_ascii_uppercase();
        if upper == "ALL" || upper == "CAP_ALL" {
            parsed.all = true;
            continue;
        }
        let name = if upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") };
        if name.parse::<caps::Capability>().is_err() {
            return Err(SpecError::field(field, format!("unknown capability {text:?}")));
        }
        parsed.names.insert(name);
    }
    Ok(parsed)
}

/// Returns the capability sets of the OCI spec. As after `execve`, only root has effective capabilities.
pub(crate) fn build_oci_capabilities(set: &BTreeSet<String>, uid: u32) -> LinuxCapabilities {
    let all: HashSet<Capability> = set.iter().filter_map(|c| c.strip_prefix("CAP_")?.parse().ok()).collect();
    build_sets(all, uid)
}

/// Returns the capability sets for a process of user `uid` in the container that has the sets `caps`.
pub(crate) fn build_capabilities_for_user(caps: &LinuxCapabilities, uid: u32) -> LinuxCapabilities {
    build_sets(caps.bounding().clone().unwrap_or_default(), uid)
}

fn build_sets(all: HashSet<Capability>, uid: u32) -> LinuxCapabilities {
    let effective = if uid == 0 { all.clone() } else { HashSet::new() };
    let mut caps = LinuxCapabilities::default();
    caps.set_bounding(Some(all));
    caps.set_effective(Some(effective.clone()));
    caps.set_permitted(Some(effective));
    caps.set_inheritable(Some(HashSet::new()));
    caps.set_ambient(Some(HashSet::new()));
    caps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host_capabilities() -> BTreeSet<String> {
        caps::all()
            .into_iter()
            .filter(|c| *c != caps::Capability::CAP_SYS_RESOURCE)
            .map(|c| c.to_string())
            .collect()
    }

    fn grant(add: &[&str], drop: &[&str]) -> Result<BTreeSet<String>, SpecError> {
        let owned = |l: &[&str]| l.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        choose_capabilities(&owned(add), &owned(drop), &host_capabilities())
    }

    #[test]
    fn the_default_is_the_same_as_in_docker() {
        assert_eq!(grant(&[], &[]).unwrap().len(), 14);
    }

    #[test]
    fn capabilities_can_be_named_with_or_without_prefix() {
        let caps = grant(&["net_admin"], &["CAP_CHOWN", "mknod"]).unwrap();
        assert!(caps.contains("CAP_NET_ADMIN") && !caps.contains("CAP_CHOWN") && !caps.contains("CAP_MKNOD"));
        // The 14 default ones, with one added and two removed.
        assert_eq!(caps.len(), 13);
    }

    #[test]
    fn all_means_the_capabilities_of_the_host() {
        assert_eq!(grant(&["ALL"], &[]).unwrap(), host_capabilities());
        let reduced = grant(&["ALL"], &["SYS_ADMIN"]).unwrap();
        assert_eq!(reduced.len(), host_capabilities().len() - 1);
        assert_eq!(grant(&[], &["ALL"]).unwrap().len(), 0);
        let single = grant(&["CHOWN"], &["ALL"]).unwrap();
        assert_eq!(single.into_iter().collect::<Vec<_>>(), ["CAP_CHOWN"]);
    }

    #[test]
    fn unknown_and_unavailable_capabilities_are_rejected() {
        assert!(grant(&["FLY"], &[]).unwrap_err().to_string().contains("cap_add"));
        assert!(grant(&["SYS_RESOURCE"], &[]).unwrap_err().to_string().contains("SYS_RESOURCE"));
    }

    #[test]
    fn only_root_has_effective_capabilities() {
        let caps = grant(&[], &[]).unwrap();
        let user = build_oci_capabilities(&caps, 1000);
        assert_eq!(user.bounding().as_ref().unwrap().len(), 14);
        assert!(user.effective().as_ref().unwrap().is_empty());
        assert_eq!(build_oci_capabilities(&caps, 0).effective().as_ref().unwrap().len(), 14);
    }
}
