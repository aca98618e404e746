//! Identifiers as text, in base 36.

use wharf_model::ids::{NodeId, TaskId};

#[test]
fn ids_can_be_formatted_and_parsed() {
    for value in [0, 1, 35, 36, 1 << 40, u64::MAX] {
        assert_eq!(NodeId(value).to_string().parse(), Ok(NodeId(value)));
    }
    assert!("".parse::<TaskId>().is_err());
    assert!("AB".parse::<TaskId>().is_err());
    assert!("+1".parse::<TaskId>().is_err());
    assert!("zzzzzzzzzzzzzzzz".parse::<TaskId>().is_err());
}
