//! Describes stacks.

use super::{Described, Description, Removal, Row, Value};
use crate::v1::{Kind, RemoveStackRequest, Stack};
use std::borrow::Cow;

/// Describes stacks as a kind of object.
pub const STACKS: Description = Description {
    has_details: true,
    remove: Some(|mut api, request| {
        let request = request.map(|Removal { request_id, name }| RemoveStackRequest {
            request_id,
            stack: name,
            removes_data: false,
        });
        Box::pin(async move { api.remove_stack(request).await })
    }),
    ..Description::new(Kind::Stack, "stack", "stacks", &["stack", "st"])
};

impl Described for Stack {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn row(&self) -> Row {
        Row::default()
            .with("NAME", &self.name)
            .with("SERVICES", self.services.len())
            .with("RUNNING", crate::display::format_stack_running(self, "/"))
            // An undeclared stack consists only of containers that name it in a label, so it has no version.
            .with("VERSION", if self.undeclared { String::new() } else { self.version.to_string() })
            .with("AGE", Value::Age(self.created))
    }
}
