//! Describes events.

use super::{Described, Description, Row, Value};
use crate::{
    proxy_log::format_time,
    v1::{Event, Kind},
};
use std::borrow::Cow;

/// Events. Their name in messages is the plural too, like the command `wharf events`.
pub(super) const EVENTS: Description = Description {
    rm_refusal: Some("events cannot be removed; the cluster deletes old ones"),
    ..Description::new(Kind::Event, "events", "events", &["event", "ev"])
};

impl Event {
    /// Returns the kind of object that the event is about, or `None` if the API's `Kind` has no such variant.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        Kind::from_str_name(&format!("KIND_{}", self.kind.to_ascii_uppercase()))
    }
}

impl Described for Event {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn key(&self) -> Cow<'_, str> {
        self.sequence.to_string().into()
    }

    fn row(&self) -> Row {
        // An event that has repeated is stored once, with a count.
        let since =
            if self.first_at == 0 { String::new() } else { format!(" since {}", format_time(self.first_at)) };
        let message = match (self.count, self.message.as_str()) {
            (0 | 1, message) => message.to_owned(),
            (count, "") => format!("({count} times{since})"),
            (count, message) => format!("{message} ({count} times{since})"),
        };
        Row::default()
            .with("TIME", Value::Time(self.at))
            .with("KIND", &self.kind)
            .with("NAME", &self.name)
            .with("ACTION", &self.action)
            .with("MESSAGE", message)
    }
}
