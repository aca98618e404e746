//! Describes accounts for tables. They have no `Description`, so `account` is not a kind on the command line,
//! where it may be the name of a stack.

use super::{Described, Row, Value};
use crate::v1::{AccessRecord, access_record};
use std::borrow::Cow;

impl Described for AccessRecord {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn row(&self) -> Row {
        let roles = match &self.value {
            Some(access_record::Value::Account(account)) => account.roles.join(","),
            _ => String::new(),
        };
        Row::default().with("NAME", &self.name).with("ROLES", roles).with("AGE", Value::Age(self.created))
    }
}
