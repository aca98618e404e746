//! Stand-in for the leader's job that takes the steps of restore points. The nodes copy at once.

use crate::{
    cluster::Cluster,
    disk::{Location, Storage},
};
use anyhow::{Context, Result};
use wharf_leader::releases::points::{Work, find_work, report};
use wharf_model::{DataId, PointStep, RestorePoint, Stack};
use wharf_replicated::{
    command::{Command, PointNews},
    state::State,
};

/// Takes one step in each stack. Returns the events.
pub fn take_steps(cluster: &mut Cluster) -> Result<Vec<String>> {
    let (state, now) = (cluster.control.state(), cluster.control.now());
    let mut events = Vec::new();
    for stack in state.stacks() {
        let command = match find_work(&state, stack, now).zip(stack.find_last_point()) {
            Some((Work::Propose(command), _)) => *command,
            Some((Work::Copy(_), (_, point))) => report(&stack.name, point, copy(cluster, &state, point)?),
            _ => continue,
        };
        events.extend(describe(stack, &command));
        cluster.control.execute(command).context("a step of a point was rejected")?;
    }
    Ok(events)
}

fn copy(cluster: &mut Cluster, state: &State, point: &RestorePoint) -> Result<PointNews> {
    for entry in &point.data {
        let machine = cluster.find_machine(&state.node_name(entry.node))?;
        let place = match &entry.data {
            DataId::Volume(name) => Location { storage: Storage::Volume(name.to_string()), path: "".into() },
            DataId::Path(path) => Location { storage: Storage::Host, path: (&**path).into() },
        };
        match (point.step, &point.restores) {
            (PointStep::Taking, _) => {
                let files = machine.disk.copy(&place);
                machine.points.insert((point.name.clone(), place), files);
            }
            (PointStep::Replacing, Some(restored)) => {
                let files = machine.points.get(&(restored.name.clone(), place.clone()));
                machine.disk.replace(&place, files.context("the node lacks the point")?);
            }
            _ => {}
        }
    }
    Ok(match point.step {
        PointStep::Taking => PointNews::Taken,
        PointStep::Replacing => PointNews::Replaced,
        _ => PointNews::Prepared { left_out: Vec::new() },
    })
}

fn describe(stack: &Stack, command: &Command) -> Option<String> {
    let (Command::AdvancePoint { news, .. }, Some((release, _))) = (command, stack.find_last_point()) else {
        return None;
    };
    let action = match news {
        PointNews::Taken => "takes its point",
        PointNews::Replaced => "replaces the data",
        PointNews::Admitted => "admits clients",
        _ => return None,
    };
    Some(format!("release {} of {} {action}", release.number, stack.name))
}
