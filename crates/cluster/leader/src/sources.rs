//! Decisions of GitOps. A *source* is a Git repository from which the cluster deploys a main stack and,
//! optionally, a *preview* stack for each branch. The leader polls the repository and prepares the commits.
//! All progress is in the state, so the next leader continues there.
//!
//! * `remote`: addresses of repositories; `settings`: checks of a source's settings
//! * `references`: which commit each stack should run; `previews`: what is different in the stack of a branch
//! * `cleanup`: when the data of a former preview is deleted
//! * `verdict`: whether an applied commit works; `availability`: whether a stack runs

mod availability;
mod cleanup;
mod previews;
mod references;
mod remote;
mod settings;
mod verdict;

pub use availability::plan_skip;
pub use cleanup::{DEFAULT_KEEP_TIME, list_expired_previews, plan_cleanups};
pub use previews::{adapt_for_preview, separate_networks};
pub use references::{Listing, list_poll_arguments, plan_poll};
pub use remote::{Remote, Scheme};
pub use settings::check_source;
pub use verdict::judge_trial;
pub use wharf_model::{PREVIEW_MARK, find_preview_label};
pub use wharf_replicated::diff::list_changes_by_hand;
