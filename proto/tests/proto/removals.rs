//! Texts for what a removal would lose.

use wharf_model::ids::Timestamp;
use wharf_proto::{
    removals::describe_losses,
    v1::{Loss, LossKind},
};

#[test]
fn a_backup_that_only_the_lost_node_has_is_not_offered() {
    let advise = |is_backup_unshared| {
        let kind = LossKind::Data.into();
        let loss = Loss { kind, backup_time: Some(0), is_backup_unshared, ..Loss::default() };
        describe_losses(&[loss], Timestamp(0), None).join("\n")
    };
    assert!(advise(false).contains("--backup latest"));
    let advice = advise(true);
    assert!(advice.contains("may be lost") && !advice.contains("--backup latest"), "{advice}");
}

#[test]
fn a_loss_of_a_later_version_is_not_ignored() {
    let loss = Loss { kind: 1000, name: "data".to_owned(), ..Loss::default() };
    assert!(loss.needs_consent());
    assert!(loss.describe(Timestamp(0), None).starts_with("it is unknown what is lost with data"));
}
