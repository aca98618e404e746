//! Checks that the present code understands the data that is new in feature level 10.
//! `fixtures/level10/README.md` describes the files.

#[test]
fn a_volume_and_the_state_return_from_the_repository() {
    crate::level9::check_repository(10);
}
