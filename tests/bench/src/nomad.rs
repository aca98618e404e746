//! Wharf beside Nomad, one after the other. Each has three servers with mutual TLS and three nodes. Neither
//! is asked what runs: each container connects to an observer, which counts the connections.
//!
//! * `rows`: the measurements, which are the same for both; `observer`: the connections
//! * `system`: what a measurement asks of a cluster; `wharf`, `peer`: the two clusters

mod observer;
mod peer;
mod rows;
mod system;
mod wharf;

use crate::report::{Report, Spread};
use anyhow::Result;
use clap::{Args, ValueEnum};
use peer::Nomad;
use rows::{Figure, Row};
use std::collections::BTreeMap;
use system::System;
use wharf::Wharf;

/// Arguments of `nomad`.
#[derive(Args, Debug)]
pub struct NomadArgs {
    /// Measurements to make, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,

    /// Measure only this system
    #[arg(long)]
    only: Option<Product>,

    /// Number of times that each measurement is made, each time on a new cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Product {
    Wharf,
    Nomad,
}

impl NomadArgs {
    /// Returns whether Nomad has to be installed.
    pub fn needs_nomad(&self) -> bool {
        self.only != Some(Product::Wharf)
    }
}

/// Runs the benchmark and prints the results.
pub fn measure(args: &NomadArgs, report: &mut Report) -> Result<()> {
    let rows = if args.rows.is_empty() { Row::value_variants() } else { &args.rows[..] };
    let products = args.only.map_or_else(|| vec![Product::Wharf, Product::Nomad], |only| vec![only]);
    for row in rows {
        let mut results: BTreeMap<Product, Vec<Vec<Figure>>> = BTreeMap::new();
        for _ in 0..args.rounds {
            for product in &products {
                let system: Box<dyn System> = match product {
                    Product::Wharf => Box::new(Wharf::start()),
                    Product::Nomad => Box::new(Nomad::start()?),
                };
                results.entry(*product).or_default().push(row.measure(&*system)?);
            }
        }
        for (product, rounds) in &results {
            report_rounds(report, *product, rounds);
        }
    }
    Ok(())
}

/// Prints and records the figures of a row. Each round has the same ones, in the same order.
fn report_rounds(report: &mut Report, product: Product, rounds: &[Vec<Figure>]) {
    for (index, (what, _)) in rounds.first().into_iter().flatten().enumerate() {
        let spread = Spread::of(rounds.iter().map(|figures| figures[index].1));
        let what = format!("{product:?}: {what}");
        println!("{what}: median {:.3}, min {:.3}, max {:.3}", spread.median, spread.min, spread.max);
        report.add(&what, &spread);
    }
}
