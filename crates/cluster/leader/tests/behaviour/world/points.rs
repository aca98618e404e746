//! The leader's work on restore points, with nodes that copy at once.

use super::World;
use wharf_leader::releases::points::{ChoreKind, Work, find_work, list_chores, report};
use wharf_model::{PointStep, ids::Timestamp};
use wharf_replicated::command::PointNews;

impl World {
    /// Takes one step for each point. Returns false if there is none to take.
    pub fn advance_points(&mut self) -> bool {
        let mut commands = Vec::new();
        for stack in self.state.stacks() {
            match find_work(&self.state, stack, self.now).zip(stack.find_last_point()) {
                Some((Work::Propose(command), _)) => commands.push(*command),
                Some((Work::Copy(_), (_, point))) => {
                    let news = match point.step {
                        PointStep::Taking => PointNews::Taken,
                        PointStep::Replacing => PointNews::Replaced,
                        _ => PointNews::Prepared { left_out: Vec::new() },
                    };
                    commands.push(report(&stack.name, point, news));
                }
                _ => {}
            }
        }
        commands.extend(list_chores(&self.state, self.now).into_iter().map(|chore| {
            let news = match chore.kind {
                ChoreKind::Settle => PointNews::Settled,
                ChoreKind::Inspect => PointNews::Inspected { is_incomplete: false },
                ChoreKind::Expire => PointNews::Expired,
                ChoreKind::Delete => PointNews::Deleted,
            };
            report(&chore.stack, &chore.point, news)
        }));
        let has_commands = !commands.is_empty();
        for command in commands {
            self.propose(command).expect("the steps of points are never rejected");
        }
        has_commands
    }

    /// Returns the next time at which a point stops waiting.
    pub(super) fn find_point_deadline(&self) -> Option<Timestamp> {
        let deadlines =
            self.state.stacks().filter_map(|stack| match find_work(&self.state, stack, self.now)? {
                Work::Wait(until) => until,
                Work::Propose(_) | Work::Copy(_) => None,
            });
        deadlines.min()
    }
}
