//! Checks that the present code understands the data that is new in feature level 8.
//! `fixtures/level8/README.md` describes the files.

mod adoptions;
mod repository;
mod state;
mod stores;
