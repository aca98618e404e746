//! The controller's handlers of the requests that scripts send.
//!
//! They are private to the controller, and need one that runs on real time. So this program compiles their
//! source files again, and the module `controller` provides what they import. A change of a handler thus
//! changes the scripts' output.

#[path = "../../../../controller/src/api/control"]
#[allow(dead_code, reason = "the files also have handlers that no step calls")]
pub mod control {
    mod drain_plan;
    mod legacy_clients;
    mod nodes;
    mod plan;
    mod restart;
    mod service_or_task;
    mod stack_spec;
    mod stacks;
    mod undo;

    // Only a module in here can call the handlers.
    #[path = "../../../../tests/sim/tests/scripts/calls.rs"]
    #[warn(dead_code)]
    pub mod calls;
}
