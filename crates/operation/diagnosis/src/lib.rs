//! Finds the problems and notices that need the leader's decisions, such as the plan of a rollback. All
//! functions are pure, and only the controller calls them. `wharf-problems` has the kinds of problems, and
//! what clients need, too.
//!
//! * `delivery`: deployments from Git, new images, and notifications
//! * `dns_records`: names whose records the cluster manages; `plain_traffic`: traffic without encryption
//! * `updates`: names a recent release as a suspect, and what a rollback has left; `points`: restore points
//! * `standbys`: copies of volumes that are too old, and failovers; `volume_copies`: the choice of a copy
//! * `unplaced`: why a task finds no node
//! * `notices`: what needs no attention, with `adoption_notices`, `backup_notices` and `task_notices`

mod adoption_notices;
mod backup_notices;
mod delivery;
mod dns_records;
mod notices;
mod plain_traffic;
mod points;
mod standbys;
mod task_notices;
mod unplaced;
mod updates;
mod volume_copies;

pub use delivery::{find_image_problem, find_repeated_deployment, find_source_problems, find_target_problem};
pub use dns_records::{find_excess_names, find_record_problem};
pub use notices::list_notices;
pub use plain_traffic::{find_plain_route, find_plain_traffic};
pub use points::{explain_point, find_long_migration, find_return_problem, is_excused_by_point};
pub use standbys::{announce_failovers, find_standby_problems};
pub use unplaced::{explain_demands, explain_unplaced};
pub use updates::{
    drop_failed_versions, explain_rollback, find_removed_service, offer_way_back, suspect_update,
};
