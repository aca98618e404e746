//! One-offs: runs that have the settings of a stack's service, their *origin*. `wharf run --service` creates
//! them, as the counterpart of `docker compose run`.

use super::{STACK_LABEL, ServiceName, ServiceSpec};
use std::collections::BTreeMap;

/// Label of a one-off with the name of its origin within the stack.
const ORIGIN_LABEL: &str = "wharf.service";

impl ServiceName {
    /// Returns the labels for the spec of a one-off of this service. They also make the stack its owner.
    #[must_use]
    pub fn to_one_off_labels(&self) -> BTreeMap<String, String> {
        BTreeMap::from([
            (STACK_LABEL.to_owned(), self.stack.to_string()),
            (ORIGIN_LABEL.to_owned(), self.service.to_string()),
        ])
    }
}

impl ServiceSpec {
    /// Returns whether this is a one-off. Users can write the same labels, but only controllers set this.
    #[must_use]
    pub fn is_one_off(&self) -> bool {
        self.run.is_some_and(|run| run.is_one_off)
    }

    /// Returns the origin of a one-off, which may no longer exist, or `None` for other specs.
    #[must_use]
    pub fn find_origin(&self) -> Option<ServiceName> {
        if !self.is_one_off() {
            return None;
        }
        Some(ServiceName::new(self.labels.get(STACK_LABEL)?, self.labels.get(ORIGIN_LABEL)?))
    }
}
