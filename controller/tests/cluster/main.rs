//! Tests of complete controllers in one process, on loopback ports, through the interfaces of clients, agents
//! and joining machines.

#![allow(clippy::unwrap_used, reason = "an unexpected error fails the test")]

mod addresses;
mod adoptions;
mod agent;
mod audit;
mod background_writer;
mod certificates;
mod clocks;
mod containers;
mod disaster;
mod distance;
mod harness;
mod identity;
mod inspect;
mod kinds;
mod limits;
mod logs;
mod lying_agent;
mod mass_loss;
mod membership;
mod plans;
mod processes;
mod reads;
mod registries;
mod removals;
mod revocation;
mod sessions;
mod several_controllers;
mod single_services;
mod stacks;
mod upgrade;
mod waits;
