//! Prints the messages of `wharf-controller --recover`, which makes the survivor of a cluster's controllers
//! the only one.

use std::{
    io::{self, Write},
    path::Path,
    time::Duration,
};

use humantime::format_duration;

use super::{RecoveryPlan, describe_controller};
use crate::base::clock::to_system_time;
use wharf_model::{Controller, ids::Timestamp};
use wharf_units::format_utc;

/// Prints that there is nothing to recover.
pub(super) fn print_nothing_to_do(out: &mut impl Write, plan: &RecoveryPlan) -> io::Result<()> {
    writeln!(
        out,
        "{} is already the only controller of cluster {}; there is nothing to recover. Start it as usual.",
        describe_controller(&plan.survivor),
        plan.cluster_id
    )
}

/// Prints what the recovery would change, and which data may be lost.
pub(super) fn print_plan(
    out: &mut impl Write,
    plan: &RecoveryPlan,
    path: &Path,
    now: Timestamp,
) -> io::Result<()> {
    let RecoveryPlan { cluster_id, survivor, last_index, last_change, .. } = plan;
    let ago = format_duration(Duration::from_secs(now.duration_since(*last_change).as_secs()));
    writeln!(
        out,
        "WARNING: this makes {} the only controller of cluster {cluster_id}.\n",
        describe_controller(survivor)
    )?;
    writeln!(out, "It keeps all changes in its log, up to entry {last_index}.")?;
    writeln!(out, "  The last change was made at {} ({ago} ago).", format_utc(to_system_time(*last_change)))?;
    let uncommitted = plan.last_index.saturating_sub(plan.commit_index);
    if uncommitted > 0 {
        writeln!(
            out,
            "  The last {uncommitted} entries, from {} on, may never have been committed. They will be.",
            plan.commit_index + 1
        )?;
    }
    if !plan.is_voter {
        writeln!(out, "  It is a learner and may be far behind. Recover a voter instead, if there is one.")?;
    }
    writeln!(out, "Acknowledged changes that only the lost controllers have are lost.")?;
    writeln!(
        out,
        "  If the disk of another lost controller can still be read, compare: the log with the higher last entry loses less."
    )?;
    writeln!(out, "These controllers are removed from the cluster:")?;
    for other in &plan.removed {
        writeln!(out, "  {}", describe_controller(other))?;
    }
    writeln!(
        out,
        "  The cluster will reject them. Stop them, and move their data directories away before they join again."
    )?;
    writeln!(out, "Agents, clients, tokens and certificates keep working, and no container stops.")?;
    writeln!(out, "To be able to undo this, copy {} first.\n", path.display())
}

/// Prints the next steps after a recovery.
pub(super) fn print_done(out: &mut impl Write, survivor: &Controller) -> io::Result<()> {
    writeln!(out, "Done: {} is now the only controller. Next steps:", describe_controller(survivor))?;
    writeln!(
        out,
        "  1. start it as usual (systemctl start wharf-controller); agents reconnect by themselves"
    )?;
    writeln!(out, "  2. wharf get nodes; wharf get services: check the state")?;
    writeln!(
        out,
        "  3. wharf token show --role controller: join two new controllers, with empty data directories"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::ids::ControllerId;

    fn controller(id: u64) -> Controller {
        Controller {
            id: ControllerId(id),
            name: format!("c{id}"),
            address: format!("10.0.0.{id}:7400"),
            joined: Timestamp(0),
            votes: true,
        }
    }

    #[test]
    fn the_plan_names_lost_entries_and_controllers() {
        let plan = RecoveryPlan {
            cluster_id: "abc".to_owned(),
            survivor: controller(1),
            is_voter: false,
            commit_index: 90,
            last_index: 94,
            last_change: Timestamp(60_000),
            removed: vec![controller(2), controller(3)],
            is_alone: false,
        };
        let mut out = Vec::new();
        print_plan(&mut out, &plan, Path::new("/d"), Timestamp(180_000)).unwrap();
        let text = String::from_utf8(out).unwrap();
        for words in [
            "1970-01-01T00:01:00Z (2m ago)",
            "last 4 entries, from 91",
            "10.0.0.3:7400",
            "c2",
            "is a learner",
        ] {
            assert!(text.contains(words), "{words}: {text}");
        }
    }
}
