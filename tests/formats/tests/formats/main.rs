//! Tests of stored data and of the directories of projects. They use the libraries of the controller and the
//! agent, unlike the tests on clusters.

mod agent_store;
mod fixtures;
mod level10;
mod level7;
mod level8;
mod level9;
mod logs;
mod one_directory;
mod stored_data;
mod writer;
