//! The way back: decides what follows the failure of a service, and plans a user's undo. Only the leader
//! calls these functions, and its commands carry the results. `orchestrator/verdict.rs` judges the services.
//!
//! * `scope`: which releases are taken back together
//! * `plan`: the one function that plans a rollback; `targets`: what each service returns to, or why it stays
//! * `failures`: whether a failure is rolled back; `undo`: the requests of users
//! * `builds`: images that were rolled back
//! * `data_risks`: the check of a finished plan; `limits`: who then stays; `kept`: the words for that
//! * `protections`: backups and standbys that return
//! * [`points`]: restore points, and rollbacks that bring their data back
//! * `left_failures`: rollbacks that leave the failed service as it is

mod builds;
mod data_risks;
mod failures;
mod kept;
mod left_failures;
mod limits;
mod plan;
pub mod points;
mod protections;
mod scope;
mod targets;
mod undo;

pub use builds::{RolledBackBuild, find_rolled_back_build, keep_base_images, list_rolled_back_builds};
pub use data_risks::{DataRisk, RiskKind, find_undo_risk, shares_all_data_with_canary};
pub(crate) use failures::{RollbackObstacle, plan_automatic_rollback, plan_failure};
pub use kept::{Kept, list_kept_by_plan, list_kept_by_release, list_not_undone};
pub use left_failures::find_left_failure;
pub use undo::check_service_undo;
pub use undo::{create_undo, plan_acceptance, plan_service_undo, plan_stack_acceptance, plan_stack_undo};
