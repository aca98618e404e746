//! States that [`State`] is `Send` and `Sync`, only to speed up builds. Otherwise the compiler derives that
//! from all types in the state, and does so again for each asynchronous function that holds one.

use super::State;

// SAFETY: all fields are `Send`, as the constant below proves.
unsafe impl Send for State {}
// SAFETY: all fields are `Sync`, as the constant below proves.
unsafe impl Sync for State {}

const _: fn(State) = |state| {
    fn require_send_and_sync(_: impl Send + Sync) {}
    // This closure captures each field by itself, so the implementations above do not apply to it.
    require_send_and_sync(move || State { level: state.level, ..state });
};
