//! The table of guards by kinds of storage. Each test is a row, and tells its story once for each kind.

use crate::{
    stories::{Outcome, Story},
    story_project::{Edit, NewBuild, StorageKind},
};

/// Starts the database with each kind of storage, and goes on with `tell`.
fn check_row(tell: &impl AsyncFn(&mut Story) -> Outcome) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("it needs no I/O");
    for kind in StorageKind::ALL {
        let mut story = Story::new(kind, /* seed */ 0);
        let outcome = runtime.block_on(async {
            story.begin().await?;
            tell(&mut story).await
        });
        assert_eq!(outcome, Ok(()), "with {kind:?}:\n{}", story.session.output);
    }
}

/// Checks edits in a release that succeeds, and in one whose web server fails.
fn check_edits(edits: &[Edit]) {
    for has_failing_web in [false, true] {
        check_row(&async |story| {
            story.edit(edits).await;
            story.apply(has_failing_web).await
        });
    }
}

#[test]
fn a_renamed_service_keeps_its_data_and_is_its_only_writer() {
    check_edits(&[Edit::RenameService]);
}

#[test]
fn no_earlier_image_returns_to_the_data() {
    check_edits(&[Edit::Upgrade]);
    check_edits(&[Edit::Upgrade, Edit::RenameService]);
}

#[test]
fn other_data_comes_only_after_a_warning_and_then_stays() {
    check_edits(&[Edit::ChangeMount]);
    check_edits(&[Edit::ChangeMount, Edit::RenameService]);
}

#[test]
fn a_second_replica_finds_the_data_of_the_first() {
    check_edits(&[Edit::Replicas]);
}

#[test]
fn data_keeps_its_image_when_the_tag_has_moved() {
    check_edits(&[Edit::MoveTag, Edit::Variable]);
    check_edits(&[Edit::MoveTag, Edit::RenameService]);
}

#[test]
fn earlier_data_gets_its_own_image_when_a_service_returns_to_it() {
    check_row(&async |story| {
        story.edit(&[Edit::ChangeMount]).await;
        story.apply(/* has_failing_web */ false).await?;
        story.update_unattended(NewBuild::Good).await?;
        story.edit(&[Edit::ChangeMount]).await;
        story.apply(/* has_failing_web */ false).await
    });
}

#[test]
fn data_and_its_image_outlast_their_stack() {
    for edits in [[Edit::MoveTag], [Edit::RenameService]] {
        check_row(&async |story| {
            story.run("down shop --detach\n").await;
            story.edit(&edits).await;
            story.apply(/* has_failing_web */ false).await
        });
    }
}

#[test]
fn an_undo_across_a_rename_starts_no_second_writer() {
    check_row(&async |story| {
        for edit in [Edit::RenameService, Edit::Upgrade] {
            story.edit(&[edit]).await;
            story.apply(/* has_failing_web */ false).await?;
        }
        story.undo(" --to 1").await
    });
}

#[test]
fn a_database_waits_for_its_node_and_its_disk() {
    check_row(&async |story| story.reboot("a1").await);
}

#[test]
fn an_unattended_update_leaves_the_data_as_it_is() {
    for build in NewBuild::ALL {
        check_row(&async |story| story.update_unattended(build).await);
    }
}

#[test]
fn data_follows_its_service_to_another_stack() {
    for options in ["", " --detach"] {
        check_row(&async |story| story.split(options).await);
    }
}

#[test]
fn a_new_cluster_finds_the_data_on_its_nodes() {
    check_row(&async |story| story.replace_cluster(["a3", "a2", "a1"]).await);
}

#[test]
fn a_new_cluster_starts_no_renamed_service_beside_its_data() {
    check_row(&async |story| {
        story.edit(&[Edit::RenameService]).await;
        story.apply(/* has_failing_web */ false).await?;
        story.replace_cluster(["a3", "a2", "a1"]).await
    });
}

#[test]
fn data_that_was_left_behind_gives_no_renamed_service_an_earlier_image() {
    check_row(&async |story| {
        story.edit(&[Edit::ChangeMount]).await;
        story.apply(/* has_failing_web */ false).await?;
        story.update_unattended(NewBuild::Good).await?;
        story.edit(&[Edit::MoveTag, Edit::RenameService]).await;
        story.apply(/* has_failing_web */ false).await
    });
}

#[test]
fn an_undo_removes_no_database_whose_earlier_name_cannot_return() {
    check_row(&async |story| {
        let rename = [Edit::RenameService, Edit::Upgrade];
        for edits in [&[Edit::RenameService][..], &[Edit::ChangeMount], &rename] {
            story.edit(edits).await;
            story.apply(/* has_failing_web */ false).await?;
        }
        story.undo("").await
    });
}
