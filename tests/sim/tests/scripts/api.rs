//! The controller's handlers of the requests that scripts send.
//!
//! Plans and the preparation of stacks come from the controller's library. The other handlers are private,
//! and need a controller that runs on real time. So this program compiles their source files again, and the
//! module `controller` provides what they import.

#[path = "../../../../controller/src/api/control"]
#[allow(dead_code, reason = "the files also have handlers that no step calls")]
pub mod control {
    mod drain_plan;
    mod nodes;
    mod restart;
    mod returns;
    mod service_or_task;
    mod stack_spec;
    mod stacks;
    mod undo;

    mod plan {
        use crate::access::Call;
        use tonic::Status;
        use wharf_controller::features::plans::{self, Change};
        use wharf_proto::v1::{PlanStackResponse, PlannedOmission};
        use wharf_replicated::{command::Command, state::State};

        pub async fn check_losses(
            call: &Call,
            state: &State,
            command: &Command,
            omission: Option<PlannedOmission>,
        ) -> Result<(), Status> {
            plans::check_losses(&call.to_requester(), &call.registry, state, command, omission).await
        }

        /// The stand-ins of agents have no files that could conflict.
        pub async fn check_conflicts(
            _: &Call,
            _: &State,
            _: &mut plans::StackApplication,
        ) -> Result<(), Status> {
            Ok(())
        }

        pub async fn plan_change(
            call: &Call,
            state: &State,
            change: Change,
            show_values: bool,
        ) -> Result<PlanStackResponse, Status> {
            plans::plan_change(&call.to_requester(), &call.registry, state, change, show_values).await
        }
    }

    // Only a module in here can call the handlers.
    #[path = "../../../../tests/sim/tests/scripts/calls.rs"]
    #[warn(dead_code)]
    pub mod calls;
}
