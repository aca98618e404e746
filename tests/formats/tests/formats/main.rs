//! Tests of stored data. They use the libraries of the controller and the agent, unlike the tests on clusters.

mod agent_store;
mod stored_data;
