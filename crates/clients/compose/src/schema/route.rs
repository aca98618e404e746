//! Keys of the long form of `x-wharf-route`. `tables.rs` explains the notation.

use super::Kind::Value;
use super::Merge::Replace;
use super::{Shape, key, unsupported_with_hint};

pub(super) static ROUTE: Shape = Shape {
    keys: &[key("password_secret", Value, Replace), key("route", Value, Replace), key("www", Value, Replace)],
    unsupported: &[unsupported_with_hint(
        "password",
        "everybody who may view the stack could read it: put it into a secret, and name that in password_secret",
    )],
};
