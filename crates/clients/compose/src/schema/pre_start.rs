//! Keys of a step of `pre_start`. `tables.rs` explains the notation.

use super::Kind::{Free, Value};
use super::Merge::{Keyed, Replace};
use super::{Shape, key};

pub(super) static STEP: Shape = Shape {
    keys: &[
        key("command", Value, Replace),
        key("environment", Free, Keyed),
        key("image", Value, Replace),
        key("per_replica", Value, Replace),
        key("privileged", Value, Replace),
        key("user", Value, Replace),
        key("working_dir", Value, Replace),
    ],
    unsupported: &[],
};
