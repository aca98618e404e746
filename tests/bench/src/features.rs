//! Runs each feature through each interface, beside its peer or floor, and sorts the results by the gap.
//! `features/rows.yaml` has the commands.

mod lab;
mod results;
mod table;

use crate::report::{Report, Spread};
use anyhow::{Result, ensure};
use clap::Args;
use lab::{Lab, Run, Workspace};
use results::{Comparison, Outcome};
use std::time::{Duration, Instant};
use table::{Group, Row, Way};

/// Largest number of rounds of a command.
const MAX_ROUNDS: usize = 5;
/// Time after which a command gets no further round.
const ROUNDS_TIME: Duration = Duration::from_millis(250);

/// Arguments of `features`.
#[derive(Args, Debug)]
pub struct FeaturesArgs {
    /// Only run the rows whose title contains this text, such as "logs:", "cp in" or "far]"; can be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,

    /// Round trip between the client and all servers in the far rows
    #[arg(long, default_value_t = 30, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=500))]
    delay: u64,
}

/// Selected rows of a group, for one input at one distance.
struct Pass<'a> {
    group: &'a Group,
    /// Variables of the scripts, as `NAME=VALUE` with spaces between them.
    input: &'a str,
    is_far: bool,
    /// Rows with their titles.
    rows: Vec<(String, &'a Row)>,
}

/// Runs the benchmark and prints the results. A command that fails does not end it.
pub fn measure(args: &FeaturesArgs, report: &mut Report) -> Result<()> {
    let groups = table::load()?;
    let passes = select_passes(&groups, &args.only);
    let names = Vec::from_iter(groups.iter().map(|group| group.name.as_str()));
    ensure!(!passes.is_empty(), "no title contains a text of --only; the groups are {}", names.join(", "));
    let cluster = lab::start_cluster();
    let lab = Lab::start(&cluster, Duration::from_millis(args.delay))?;
    if passes.iter().any(|pass| pass.is_far) {
        let rate = lab.measure_link()?;
        println!("far rows have a round trip of {} ms, on a link that carries {rate:.0} MB/s", args.delay);
        report.add("MB/s of the delayed link", &rate);
    }
    let mut comparisons = Vec::new();
    for (number, pass) in passes.iter().enumerate() {
        let start = Instant::now();
        run_pass(&lab, &lab.create_workspace(number, pass.input)?, pass, &mut comparisons);
        println!("({:.0?} with set-up and clean-up)", start.elapsed());
    }
    results::print_table(&mut comparisons);
    report.add("features", &comparisons);
    Ok(())
}

fn select_passes<'a>(groups: &'a [Group], only: &[String]) -> Vec<Pass<'a>> {
    let is_wanted = |title: &str| only.is_empty() || only.iter().any(|text| title.contains(text.as_str()));
    let mut passes = Vec::new();
    for group in groups {
        let near = group.near.iter().map(|input| (input, false));
        for (input, is_far) in near.chain(group.far.iter().map(|input| (input, true))) {
            let distance = if is_far { "far" } else { "near" };
            let mut rows = Vec::new();
            // A row may depend on each earlier one that changes the state.
            for row in group.rows.iter().rev() {
                let title = format!("{}: {} [{input}, {distance}]", group.name, row.name);
                if is_wanted(&title) || (row.once && !rows.is_empty()) {
                    rows.push((title, row));
                }
            }
            rows.reverse();
            if !rows.is_empty() {
                passes.push(Pass { group, input, is_far, rows });
            }
        }
    }
    passes
}

fn run_pass(lab: &Lab<'_>, workspace: &Workspace<'_>, pass: &Pass<'_>, comparisons: &mut Vec<Comparison>) {
    let setup = workspace.run(&Run::of(&pass.group.setup));
    let link = pass.is_far.then(|| lab.move_client_away());
    let background = pass.group.background.as_deref().map(|script| workspace.spawn(script));
    for (title, row) in &pass.rows {
        let measure_way = |way: &Way<'_>| {
            let result = match &setup {
                Ok(_) => time_way(workspace, row, way),
                Err(error) => Err(anyhow::anyhow!("set-up: {error:#}")),
            };
            Outcome::new(way, result)
        };
        let outcomes = Vec::from_iter(row.list_ways().iter().map(measure_way));
        for comparison in results::compare(title, &outcomes) {
            println!("{comparison}");
            comparisons.push(comparison);
        }
    }
    drop((background, link));
    if let Err(error) = workspace.run(&Run::of("clean_up")) {
        println!("the clean-up has failed, which may slow down later rows: {error:#}");
    }
}

/// Returns the median time of a row's command in milliseconds.
fn time_way(workspace: &Workspace<'_>, row: &Row, way: &Way<'_>) -> Result<f64> {
    let mut run = Run { way: way.name, ..Run::of(way.script) };
    if way.is_checked {
        (run.before, run.output, run.after) = (row.before.as_str(), row.output.as_str(), row.after.as_str());
    }
    let start = Instant::now();
    let mut times = vec![workspace.run(&run)?];
    while !row.once && times.len() < MAX_ROUNDS && start.elapsed() < ROUNDS_TIME {
        times.push(workspace.run(&run)?);
    }
    Ok(Spread::of_times(&times).median * 1000.0)
}
