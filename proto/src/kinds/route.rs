//! Describes routes and their certificates.

use super::{Described, Description, Row, Value};
use crate::v1::{Kind, Route, SiteCertificate};
use std::borrow::Cow;

/// Routes by host name.
pub const ROUTES: Description = Description {
    has_own_call: true,
    rm_refusal: Some("to remove a route, remove it from its service, and run: wharf apply"),
    ..Description::new(Kind::Route, "route", "routes", &["route"])
};

/// Certificates for host names.
pub const CERTIFICATES: Description = Description {
    has_own_call: true,
    rm_refusal: Some("to remove certificates, use: wharf certificate rm"),
    ..Description::new(Kind::Certificate, "certificate", "certificates", &["certificate", "certs"])
};

impl Described for Route {
    fn name(&self) -> Cow<'_, str> {
        format!("{}/{}", self.stack, self.name).into()
    }

    // A route that is broken can be listed with several rules.
    fn key(&self) -> Cow<'_, str> {
        format!("{} {}", self.name(), self.rule).into()
    }

    fn row(&self) -> Row {
        Row::default()
            .with("NAME", self.name())
            .with("RULE", &self.rule)
            .with("TASKS", crate::display::format_route_tasks(self))
            .with("PORT", Vec::from_iter(self.ports.iter().map(u32::to_string)).join(","))
            .with_wide("PRIORITY", self.priority)
            .with_wide("MIDDLEWARES", self.middlewares.join(","))
            .with_wide("URLS", self.urls.join(" "))
            .with("PROBLEM", &self.problem)
            .with_wide("DNS", self.dns_addresses.join(","))
    }
}

impl Described for SiteCertificate {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    // A name can have a certificate of each issuer.
    fn key(&self) -> Cow<'_, str> {
        format!("{} {}", self.name, self.issuer).into()
    }

    fn row(&self) -> Row {
        Row::default()
            .with("NAME", &self.name)
            .with("ISSUER", &self.issuer)
            .with("STATE", &self.state)
            .with("EXPIRES", self.expires.map_or_else(|| "".into(), Value::Distance))
            .with("NEXT REQUEST", self.renews.map_or_else(|| "".into(), Value::Due))
            .with_wide("STACKS", self.stacks.join(","))
            .with_wide("HOSTS", self.hosts.join(","))
            .with("PROBLEM", &self.problem)
    }
}
