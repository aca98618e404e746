//! Decides what `wharf upgrade` does on each machine. It has no side effects.
//!
//! The decisions follow from the machine's `Facts`, so an interrupted upgrade can continue. The fact
//! `upgraded_from` exists only while an upgrade is unfinished. It holds the version to which the machine can
//! go back, and is empty once the last step has begun.

use crate::{
    facts::{Facts, REGISTRY},
    members::Members,
    release::compare_versions,
};
use anyhow::{Result, bail};
use wharf_model::{NodeState, level::Level};

/// Work that a machine needs to run a version.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Work {
    /// True if the package must be installed.
    pub(super) installs: bool,
    /// True if its controller and its agent must be restarted.
    pub(super) restarts: bool,
    /// True if it needs the last step, after which there is no way back.
    pub(super) finishes: bool,
}

/// Fails if the cluster has programs that the new controllers would refuse. A node that is down has no tasks
/// to lose, so it holds no upgrade back.
pub(super) fn check_versions(members: &Members) -> Result<()> {
    let oldest = Level::PREVIOUS;
    let way_on = format!(
        "first upgrade to the release with feature level {oldest}, with its client, or upgrade all machines \
         together by hand (docs/upgrading.md)"
    );
    let level = members.controllers.iter().map(|controller| controller.cluster_level).max();
    if let Some(level) = level.filter(|level| !Level::is_compatible(*level)) {
        bail!("the cluster has feature level {level}, which is too old for this version; {way_on}");
    }
    let old_nodes = members.nodes.iter().filter(|node| {
        node.state() != Some(NodeState::Down)
            && node.description.as_ref().is_some_and(|description| !description.has_compatible_agent())
    });
    let names = Vec::from_iter(old_nodes.map(|node| node.name.as_str())).join(", ");
    if !names.is_empty() {
        bail!("the agents of these nodes are too old for this version: {names}; {way_on}");
    }
    Ok(())
}

/// Returns the work for a machine, or why it cannot get this version.
pub(super) fn find_work(facts: &Facts, version: &str) -> Result<Work> {
    let installed = facts.get("version");
    let is_downgrade = compare_versions(version, installed).is_lt();
    if is_downgrade && facts.get("upgraded_from") != version {
        match facts.get("upgraded_from") {
            "" | "unknown" => bail!(
                "it has the newer version {installed}, and can go back only during an upgrade; use newer packages"
            ),
            previous => bail!(
                "it has the newer version {installed}, and can go back only to {previous}; use the packages of that version"
            ),
        }
    }
    // A package only replaces the programs in its own directory, so the systemd units must start them from
    // there.
    let directory = match facts.get("installation") {
        "deb" | "rpm" => "/usr/bin/",
        "archive" => "/usr/local/bin/",
        _ => bail!("no package of Wharf is installed there; upgrade it by hand (docs/upgrading.md)"),
    };
    let mut running = facts.programs.iter().filter(|program| program.is_wanted());
    if let Some(program) = running.find(|program| !program.path.starts_with(directory)) {
        bail!(
            "it runs {}, which is not part of the package; remove its unit in /etc/systemd/system",
            program.path
        );
    }
    let installs = installed != version;
    // A program needs a restart if its file was replaced after its start, or if it keeps failing.
    let needs_restart = |role| {
        facts
            .programs
            .iter()
            .any(|program| program.role == role && (program.is_outdated || program.is_failing()))
    };
    // The registry is only restarted in the last step, because the previous version could not read its new
    // data.
    let restarts = installs
        || facts.programs.iter().any(|program| program.role != REGISTRY && needs_restart(program.role));
    Ok(Work {
        installs,
        restarts,
        finishes: restarts || needs_restart(REGISTRY) || facts.find("upgraded_from").is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{Node, NodeDescription};

    fn plan(changes: &str, version: &str) -> Result<[bool; 3]> {
        let work =
            find_work(&Facts::example(&format!("{changes}\ninstallation=deb\nversion=1.1.0"), &[]), version)?;
        Ok([work.installs, work.restarts, work.finishes])
    }

    #[test]
    fn programs_from_before_the_previous_release_stop_an_upgrade() {
        let check = |level, keeps_points, state: &str| {
            let mut members = Members::example(1);
            members.controllers[0].cluster_level = level;
            let description = Some(NodeDescription { keeps_points, ..NodeDescription::default() });
            let (name, state) = ("m7".to_owned(), state.to_owned());
            members.nodes = vec![Node { name, state, description, ..Node::default() }];
            check_versions(&members).map_err(|reason| reason.to_string())
        };
        assert_eq!(check(9, true, "ready"), Ok(()));
        assert_eq!(check(9, false, "down"), Ok(()));
        assert!(check(8, true, "ready").unwrap_err().contains("has feature level 8"));
        assert!(check(9, false, "ready").unwrap_err().contains("too old for this version: m7"));
    }

    #[test]
    fn the_work_follows_from_the_state_after_any_interruption() {
        assert_eq!(plan("", "1.1.0").unwrap(), [false, false, false]);
        assert_eq!(plan("", "1.2.0").unwrap(), [true, true, true]);
        assert_eq!(plan("version=\nupgraded_from=1.0.0", "1.0.0").unwrap(), [true, true, true]);
        assert_eq!(plan("outdated=agent", "1.1.0").unwrap(), [false, true, true]);
        assert_eq!(
            plan("controller.state=failed\ncontroller.program=/usr/bin/wharf-controller", "1.1.0").unwrap(),
            [false, true, true]
        );
        assert_eq!(plan("outdated=registry", "1.1.0").unwrap(), [false, false, true]);
        assert_eq!(plan("upgraded_from=", "1.1.0").unwrap(), [false, false, true]);
    }

    #[test]
    fn a_machine_goes_back_only_to_where_its_unfinished_upgrade_began() {
        assert_eq!(plan("upgraded_from=1.0.0", "1.0.0").unwrap(), [true, true, true]);
        assert!(plan("upgraded_from=1.0.0", "0.9.0").unwrap_err().to_string().contains("only to 1.0.0"));
        assert!(plan("upgraded_from=", "1.0.0").unwrap_err().to_string().contains("only during an upgrade"));
        assert!(plan("", "1.0.0").is_err());
    }

    #[test]
    fn programs_outside_of_the_package_are_refused() {
        assert!(
            plan("agent.state=active\nagent.program=/opt/wharf-agent", "1.2.0")
                .unwrap_err()
                .to_string()
                .contains("/opt/wharf-agent")
        );
        assert!(plan("installation=", "1.2.0").unwrap_err().to_string().contains("by hand"));
    }
}
