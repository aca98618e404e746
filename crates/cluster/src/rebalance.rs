//! Moves running tasks so that the nodes have an even load. No plan is stored: each move is one command, which the orchestrator
//! completes.
//!
//! * `obstacles`: tasks that have to stay; `report`: what only the nodes know
//! * `planner`: chooses the moves; `plan`: describes them and their gain for users
//! * `progress`: which moves of a plan may start, and how the others have ended
//! * `automatic`: the moves that the leader makes by itself

mod automatic;
mod obstacles;
mod plan;
mod planner;
mod progress;
mod report;

pub use automatic::Rebalancer;
pub(crate) use obstacles::check_move;
pub use plan::{MAX_MOVES, NodeGain, RebalancePlan, Selection, ServiceGain, plan_rebalance};
pub(crate) use progress::count_free_turns;
pub use progress::{MoveProgress, follow_moves};
pub use report::{MAX_MEASURED_TASKS, NodeReport};

/// Milliseconds after which a successor that cannot take over is given up.
pub const MOVE_TIMEOUT: u64 = 15 * 60_000;
