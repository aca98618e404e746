//! Decides how a rootless agent can run on a machine, and what the missing parts prevent. The functions are
//! pure.

use std::fmt;

use thiserror::Error;

use super::host::{Cgroup, HostCapabilities};
use super::uplink::Uplink;
use crate::host::users::SubIdRange;

/// Cgroup controllers that the resource limits of services need.
const REQUIRED_CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// Part of the machine that is missing, or that this user may not use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limitation {
    /// The missing part.
    pub missing: String,
    /// The consequence.
    pub effect: &'static str,
    /// Command or change that provides the missing part.
    pub remedy: String,
}

impl fmt::Display for Limitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}. To fix this, {}", self.missing, self.effect, self.remedy)
    }
}

/// Missing requirements without which a rootless agent cannot run.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("an agent cannot run without root on this machine:{}", format_list(.0))]
pub struct MissingRequirements(pub Vec<Limitation>);

fn format_list(limitations: &[Limitation]) -> String {
    limitations.iter().map(|limitation| format!("\n  {limitation}")).collect()
}

/// Decision on how the agent runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setup {
    /// Ranges of user and group ids for containers, in addition to the user's own ids.
    pub ids: (SubIdRange, SubIdRange),
    /// Program that connects the agent's network to the machine's. Without one, the agent uses the machine's
    /// network.
    pub uplink: Option<Uplink>,
    /// Set if the agent can create cgroups.
    pub cgroups: bool,
    /// Missing parts that limit the agent.
    pub limitations: Vec<Limitation>,
}

/// Decides how an agent of this user runs on this machine.
///
/// # Errors
/// If it cannot run, with all missing requirements.
pub fn choose_setup(host: &HostCapabilities) -> Result<Setup, MissingRequirements> {
    let effect = "no container can run";
    let mut missing_requirements = Vec::new();
    if let Some(setting) = host.required_setting {
        let missing = "ordinary users cannot create user namespaces".to_owned();
        let remedy = format!("run, as root: sysctl -w {setting}");
        missing_requirements.push(Limitation { missing, effect, remedy });
    }
    if !host.id_tools {
        let missing = "newuidmap and newgidmap are missing".to_owned();
        let remedy = "install the package uidmap".to_owned();
        missing_requirements.push(Limitation { missing, effect, remedy });
    }
    let ids = host.subuids.zip(host.subgids);
    if ids.is_none() {
        let user = &host.user;
        missing_requirements.push(Limitation {
            missing: format!("{user} has no range of ids for containers in /etc/subuid and /etc/subgid"),
            effect,
            remedy: format!(
                "run, as root: usermod --add-subuids 100000-165535 --add-subgids 100000-165535 {user} (choose a range \
                 that no other user has there)"
            ),
        });
    }
    let ids = match ids {
        Some(ids) if missing_requirements.is_empty() => ids,
        _ => return Err(MissingRequirements(missing_requirements)),
    };
    let mut limitations = Vec::new();
    let uplink = choose_uplink(host, &mut limitations);
    let cgroups = check_cgroup(&host.cgroup, &mut limitations);
    Ok(Setup { ids, uplink, cgroups, limitations })
}

/// Chooses the program that connects the agent's network to the machine's, if one can be used. Adds missing
/// parts to `limitations`.
fn choose_uplink(host: &HostCapabilities, limitations: &mut Vec<Limitation>) -> Option<Uplink> {
    let effect = "services get no network of their own, and only those with network_mode: host or none run on this node";
    let best = if host.pasta { Some(Uplink::Pasta) } else { host.slirp4netns.then_some(Uplink::Slirp4netns) };
    let Some(best) = best else {
        let missing = "neither pasta nor slirp4netns is installed".to_owned();
        let remedy = "install the package passt, or slirp4netns".to_owned();
        limitations.push(Limitation { missing, effect, remedy });
        return None;
    };
    if !host.tun {
        let missing = "/dev/net/tun cannot be opened".to_owned();
        limitations.push(Limitation {
            missing,
            effect,
            remedy: "run, as root: modprobe tun; chmod 666 /dev/net/tun".to_owned(),
        });
        return None;
    }
    if best == Uplink::Slirp4netns {
        limitations.push(Limitation {
            missing: "pasta is not installed, so slirp4netns is used".to_owned(),
            effect: "the network is slower; containers on other nodes cannot reach those on this node; this machine's \
                   127.0.0.1 cannot be reached, so no controller can be there; ports of services with network_mode: \
                   host cannot be reached from outside",
            remedy: "install the package passt".to_owned(),
        });
    }
    Some(best)
}

/// Returns whether the agent can create cgroups. Adds missing parts to `limitations`.
fn check_cgroup(cgroup: &Cgroup, limitations: &mut Vec<Limitation>) -> bool {
    let effect = "services that limit memory, cpus or processes are rejected, and wharf pause does not work";
    let remedy = "start the agent with: systemd-run --user --scope -p Delegate=yes wharf-agent --rootless …"
        .to_owned();
    match cgroup {
        Cgroup::None => {
            let missing = "this machine has no cgroup v2".to_owned();
            let remedy = "boot it with systemd.unified_cgroup_hierarchy=1".to_owned();
            limitations.push(Limitation { missing, effect, remedy });
            false
        }
        Cgroup::NotWritable => {
            let missing = "the agent's cgroup belongs to another user".to_owned();
            limitations.push(Limitation { missing, effect, remedy });
            false
        }
        Cgroup::Shared => {
            let missing = "other programs are in the agent's cgroup".to_owned();
            limitations.push(Limitation { missing, effect, remedy });
            false
        }
        Cgroup::Exclusive(controllers) => {
            let is_missing = |name: &&str| !controllers.iter().any(|controller| controller == name);
            let missing: Vec<&str> = REQUIRED_CONTROLLERS.into_iter().filter(is_missing).collect();
            if !missing.is_empty() {
                limitations.push(Limitation {
                    missing: format!("the agent's cgroup has no controller {}", missing.join(", ")),
                    effect: "services that limit these resources are rejected",
                    remedy: "delegate them to users' sessions in user@.service: Delegate=cpu cpuset io memory pids"
                        .to_owned(),
                });
            }
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete_host() -> HostCapabilities {
        let range = "alice:100000:65536";
        HostCapabilities {
            user: "alice".to_owned(),
            required_setting: None,
            id_tools: true,
            subuids: crate::host::users::find_range(range, "alice"),
            subgids: crate::host::users::find_range(range, "alice"),
            pasta: true,
            slirp4netns: true,
            tun: true,
            cgroup: Cgroup::Exclusive(REQUIRED_CONTROLLERS.map(str::to_owned).to_vec()),
        }
    }

    #[test]
    fn a_machine_with_everything_has_no_limitations() {
        let setup = choose_setup(&complete_host()).unwrap();
        assert_eq!((setup.uplink, setup.cgroups, setup.limitations), (Some(Uplink::Pasta), true, Vec::new()));
    }

    #[test]
    fn missing_parts_are_reported_with_their_effect_and_remedy() {
        type Change = fn(&mut HostCapabilities);
        // Each case removes something from a complete machine. The expected values are the uplink, whether
        // the agent can create cgroups, and words from the effect and the remedy in the message.
        let cases: [(Change, Option<Uplink>, bool, &str, &str); 7] = [
            (
                |host| host.pasta = false,
                Some(Uplink::Slirp4netns),
                true,
                "127.0.0.1 cannot be reached",
                "passt",
            ),
            (
                |host| (host.pasta, host.slirp4netns) = (false, false),
                None,
                true,
                "only those with network_mode: host",
                "package passt",
            ),
            (
                |host| host.tun = false,
                None,
                true,
                "only those with network_mode: host",
                "chmod 666 /dev/net/tun",
            ),
            (|host| host.cgroup = Cgroup::None, Some(Uplink::Pasta), false, "limit memory", "unified_cgroup"),
            (
                |host| host.cgroup = Cgroup::NotWritable,
                Some(Uplink::Pasta),
                false,
                "limit memory",
                "systemd-run --user",
            ),
            (
                |host| host.cgroup = Cgroup::Shared,
                Some(Uplink::Pasta),
                false,
                "limit memory",
                "systemd-run --user",
            ),
            (
                |host| host.cgroup = Cgroup::Exclusive(vec!["pids".into()]),
                Some(Uplink::Pasta),
                true,
                "cpu, memory",
                "Delegate=",
            ),
        ];
        for (change, uplink, cgroups, effect, remedy) in cases {
            let mut host = complete_host();
            change(&mut host);
            let setup = choose_setup(&host).unwrap();
            let messages: Vec<String> = setup.limitations.iter().map(ToString::to_string).collect();
            assert_eq!((setup.uplink, setup.cgroups, messages.len()), (uplink, cgroups, 1), "{messages:?}");
            assert!(messages[0].contains(effect) && messages[0].contains(remedy), "{messages:?}");
        }
    }

    #[test]
    fn all_missing_requirements_are_reported_together() {
        let setting = "user.max_user_namespaces=15000";
        let host = HostCapabilities {
            id_tools: false,
            subuids: None,
            required_setting: Some(setting),
            ..complete_host()
        };
        let messages = choose_setup(&host).unwrap_err().to_string();
        for word in [setting, "package uidmap", "usermod --add-subuids"] {
            assert!(messages.contains(word), "{messages}");
        }
    }
}
