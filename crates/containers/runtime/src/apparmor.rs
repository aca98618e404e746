//! Loads and queries the AppArmor profiles of containers.
//!
//! Containers need a profile even for compatibility: AppArmor attaches profiles by path. An unconfined
//! container that executes its own `/usr/sbin/rsyslogd` would be confined by the host's profile for that
//! path.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use wharf_model::{APPARMOR_DEFAULT, APPARMOR_UNCONFINED};

use crate::host::{find_program, is_in_user_namespace};

/// Text of the default profile.
pub const DEFAULT_PROFILE: &str = include_str!("apparmor.profile");

const PARSER: &str = "apparmor_parser";
/// File that lists the loaded profiles as `NAME (MODE)`.
const LOADED_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// Separates the names of the profiles if a process has several.
const STACK_SEPARATOR: &str = "//&";
/// Files that show that this machine is itself a container, such as one of LXC.
const CONTAINER_MARKS: [&str; 3] = ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"];

/// Returns whether this process can give profiles to containers. Inside a container, or under a profile of
/// its own, the kernel may refuse the change of the profile. Containers then inherit the confinement of this
/// process.
pub(crate) fn is_usable() -> bool {
    let is_enabled = fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|on| on.starts_with(b"Y"));
    is_enabled
        && !is_in_user_namespace()
        && !CONTAINER_MARKS.iter().any(|mark| Path::new(mark).exists())
        && read_profile("self").as_deref() == Some(APPARMOR_UNCONFINED)
        && Path::new(LOADED_PROFILES).exists()
}

/// Returns the name of the profile of a process in `/proc`, or `None` if the kernel has no AppArmor.
#[must_use]
pub fn read_profile(process: &str) -> Option<String> {
    let label = fs::read_to_string(PathBuf::from_iter(["/proc", process, "attr/apparmor/current"])).ok()?;
    // The kernel can stack `unconfined` with a container's profile, which adds no restriction.
    let stack = remove_mode(label.trim_end()).split(STACK_SEPARATOR);
    let names: Vec<&str> = stack.filter(|name| *name != APPARMOR_UNCONFINED).collect();
    Some(if names.is_empty() { APPARMOR_UNCONFINED.to_owned() } else { names.join(STACK_SEPARATOR) })
}

/// Returns whether a profile is loaded into the kernel. `unconfined` is always available.
#[must_use]
pub fn is_loaded(profile: &str) -> bool {
    profile == APPARMOR_UNCONFINED
        || fs::read_to_string(LOADED_PROFILES)
            .is_ok_and(|list| list.lines().any(|line| remove_mode(line) == profile))
}

/// Turns `NAME (enforce)` into `NAME`.
fn remove_mode(label: &str) -> &str {
    label.rsplit_once(" (").map_or(label, |(name, _)| name)
}

/// Loads the default profile, or replaces a loaded one with the text of this version. Running containers
/// remain confined by it.
pub(crate) fn load_default() -> io::Result<()> {
    let missing = || io::Error::other(format!("{PARSER} is missing: install the package apparmor"));
    let mut parser = Command::new(find_program(PARSER).ok_or_else(missing)?)
        .args(["--replace", "--skip-cache"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    // A write error is returned last, because the parser's own message explains a failure better.
    let written = parser.stdin.take().map_or(Ok(()), |mut input| input.write_all(DEFAULT_PROFILE.as_bytes()));
    let output = parser.wait_with_output()?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{PARSER} has failed: {}", message.trim())));
    }
    written
}

/// Fails unless a profile is loaded. The default profile is loaded again if necessary: it has no file, so
/// tools such as `aa-remove-unknown` unload it.
pub(crate) fn ensure_loaded(profile: &str) -> Result<(), String> {
    if is_loaded(profile) {
        return Ok(());
    }
    if profile == APPARMOR_DEFAULT {
        return load_default()
            .map_err(|error| format!("cannot load the AppArmor profile {profile}: {error}"));
    }
    Err(format!(
        "security_opt: this node has no AppArmor profile {profile}; load it there with: {PARSER} --replace FILE"
    ))
}
