//! Values whose stored form differs from their form in the code.

use serde::{Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, fmt::Debug};
use wharf_model::{ChangeSubject, ServiceName, StopReason, ids::ServiceId};
use wharf_replicated::command::Command;

fn assert_stored_as<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, stored: &str) {
    assert_eq!(serde_json::to_string(value).unwrap(), stored);
    assert_eq!(serde_json::from_str::<T>(stored).unwrap(), *value);
}

#[test]
fn preemption_keeps_its_released_names() {
    let command = Command::PreemptTasks { preemptions: Vec::new() };
    assert_stored_as(&command, r#"{"DisplaceTasks":{"displacements":[]}}"#);
    assert_stored_as(&StopReason::Preempted(ServiceId(7)), r#"{"Displaced":7}"#);
}

#[test]
fn subjects_of_changes_are_stored_as_sorted_texts() {
    let subjects = BTreeMap::from([
        (ChangeSubject::Stack("shop-a".to_owned()), 1),
        (ChangeSubject::Images(ServiceName::new("shop", "web")), 2),
        (ChangeSubject::Stack("shop2".to_owned()), 3),
    ]);
    assert_stored_as(&subjects, r#"{"shop-a":1,"shop/web":2,"shop2":3}"#);
}
