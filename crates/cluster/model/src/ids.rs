//! Identifiers and times. The state machine assigns ids in ascending order, so they need no randomness. Users
//! see them in base 36.

use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr, time::Duration};
use thiserror::Error;

pub use wharf_units::Millis;

/// Error for a string that is not an identifier.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("\"{0}\" is not an id: ids have 1 to 13 digits and lowercase letters")]
pub struct InvalidId(String);

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

fn write_base36(mut value: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    // The largest `u64` has 13 digits in base 36.
    let mut text = [0u8; 13];
    let mut start = text.len();
    loop {
        start -= 1;
        text[start] = DIGITS[(value % 36) as usize];
        value /= 36;
        if value == 0 {
            break;
        }
    }
    f.pad(std::str::from_utf8(&text[start..]).unwrap_or_default())
}

fn parse_base36(text: &str) -> Result<u64, InvalidId> {
    // `from_str_radix` also accepts uppercase letters and a leading `+`.
    let has_only_id_characters = text.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase());
    match u64::from_str_radix(text, 36) {
        Ok(value) if has_only_id_characters => Ok(value),
        _ => Err(InvalidId(text.chars().take(32).collect())),
    }
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write_base36(self.0, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                parse_base36(text).map($name)
            }
        }
    };
}

id!(
    /// Id of a node.
    NodeId
);
id!(
    /// Id of a service.
    ServiceId
);
id!(
    /// Id of a task.
    TaskId
);
id!(
    /// Id of a volume. Unlike its name, no other volume ever has it.
    VolumeId
);
id!(
    /// Id of a controller, also used as its Raft id.
    ControllerId
);

/// Id of a client's request, the same for all retries, so that a write is applied once even if it is retried
/// after a broken connection. The client generates it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub u128);

/// Point in time: milliseconds since the Unix epoch, usually by the leader's clock when it proposed a
/// command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns the time `duration` later.
    #[must_use]
    pub fn plus(self, duration: impl Into<Millis>) -> Self {
        self.plus_millis(duration.into().0)
    }

    /// Returns the time `duration` earlier, or the epoch if that is later.
    #[must_use]
    pub fn minus(self, duration: Duration) -> Self {
        Timestamp(self.0.saturating_sub(to_millis(duration)))
    }

    /// Returns the time that has passed since `earlier`, or zero if `earlier` is later than this time.
    #[must_use]
    pub fn duration_since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(self.millis_since(earlier))
    }

    /// Returns the time between this time and `other`, in either order.
    #[must_use]
    pub fn abs_diff(self, other: Timestamp) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    /// Returns the time `millis` later, for the numbers in gRPC messages.
    #[must_use]
    pub fn plus_millis(self, millis: u64) -> Self {
        Timestamp(self.0.saturating_add(millis))
    }

    /// Returns the milliseconds since `earlier`, or 0 if `earlier` is later than this time.
    #[must_use]
    pub fn millis_since(self, earlier: Timestamp) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Converts a duration to milliseconds, for the numbers in gRPC messages.
#[must_use]
pub fn to_millis(duration: Duration) -> u64 {
    Millis::from(duration).0
}
