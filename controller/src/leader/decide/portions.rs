//! Splits large commands about tasks. A replica answers no peer while it applies a command, and a leader whose followers are
//! silent for an election timeout steps down.

use wharf_cluster::command::Command;

/// Largest number of tasks in a command.
const MAX_TASKS: usize = 1000;

/// Returns commands with the same effect, in the same order.
pub(super) fn split_commands(commands: Vec<Command>) -> Vec<Command> {
    let mut portions = Vec::with_capacity(commands.len());
    for command in commands {
        match command {
            Command::CreateTasks { tasks } => {
                portions.extend(
                    tasks.chunks(MAX_TASKS).map(|tasks| Command::CreateTasks { tasks: tasks.to_vec() }),
                );
            }
            Command::PlaceTasks { placements } => portions.extend(
                placements
                    .chunks(MAX_TASKS)
                    .map(|placements| Command::PlaceTasks { placements: placements.to_vec() }),
            ),
            // The others take a fraction of the time for each task.
            command => portions.push(command),
        }
    }
    portions
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_cluster::ids::{NodeId, TaskId};

    #[test]
    fn portions_keep_all_tasks_and_their_order() {
        let all = Vec::from_iter((0..=MAX_TASKS as u64).map(|number| (TaskId(number), NodeId(1))));
        let place = |placements: &[_]| Command::PlaceTasks { placements: placements.to_vec() };
        let removal = Command::RemoveTasks { tasks: vec![TaskId(7)] };
        assert_eq!(
            split_commands(vec![place(&all), removal.clone()]),
            [place(&all[..MAX_TASKS]), place(&all[MAX_TASKS..]), removal]
        );
    }
}
