//! Moves running tasks so that the nodes have an even load. No plan is stored: each move is one command,
//! which the orchestrator completes.
//!
//! * `report`: what only the nodes know, such as their real memory usage
//! * `planner`: chooses the moves; `plan`: describes them and their gain for users
//! * `progress`: which moves of a plan may start, and how the others have ended
//! * `automatic`: the moves that the leader makes by itself

mod automatic;
mod plan;
mod planner;
mod progress;
mod report;

pub use automatic::Rebalancer;
pub use plan::{MAX_MOVES, NodeGain, RebalancePlan, Selection, ServiceGain, plan_rebalance};
pub use progress::{MoveProgress, follow_moves};
pub use report::NodeReport;
pub use wharf_model::MOVE_TIMEOUT;
