//! `wharf adopt`: takes projects over from Docker, and gives them back.
//!
//! 1. `survey` asks the nodes what Docker has, and the crate `wharf-adopt` makes a plan of it.
//! 2. `proposal` tries that plan on the cluster, with `files` and `images`. Nothing is changed yet.
//! 3. After one question, `preparation` writes the files, and brings images and certificates to Wharf.
//! 4. `takeover` copies the data, stops Docker's containers, and applies the stacks.
//! 5. `way_back` serves `--undo` with a `return_plan`, and any failure of the steps 3 and 4.
//! 6. `finish` removes Docker's side.
//!
//! The client leads, but remembers nothing: the cluster keeps the `records`, from which any client continues.
//! `node_records` takes over those that only a node has, and `untrusted` limits what the answers of an
//! untrusted node decide. `steps` has the calls of the nodes.

mod checks;
mod files;
mod finish;
mod images;
mod node_records;
mod preparation;
mod proposal;
mod records;
mod return_plan;
mod steps;
mod survey;
mod takeover;
mod untrusted;
mod way_back;

use crate::{
    cli::Adopt,
    client::{Client, list_request},
    failure::{Failure, Result, UNREACHABLE},
    output::{advise_wharf, print_line},
    prompts::confirm,
    steps::follow::list_stack_services,
};
use records::{Adoption, Stage};
use std::{collections::BTreeSet, time::Duration};
use wharf_adopt::Choices;
use wharf_model::NodeState;
use wharf_proto::v1::{Kind, Node, adoption_request::Step};
use wharf_units::text::{clean_message_line, escape_value};

/// Time in which the stacks must work, unless `--timeout` is given. It is shorter than that of other
/// commands, because the sites are down meanwhile.
const DEFAULT_WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the command. `given_timeout` is the value of `--timeout`.
///
/// # Errors
/// If a project is refused, the user declines, or a step fails.
pub(super) async fn run(client: &Client, args: &Adopt, given_timeout: Option<Duration>) -> Result<()> {
    let wait_timeout = given_timeout.unwrap_or(DEFAULT_WAIT_TIMEOUT);
    let nodes: Vec<Node> = client.list(&list_request(Kind::Node)).await?;
    let node = match &args.node {
        Some(name) => Some(find_ready_node(&nodes, name)?),
        None => None,
    };
    let (known, answering) = records::list(client, &nodes, node).await?;
    let is_selected = |adoption: &&Adoption| {
        node.is_none_or(|node| adoption.parts.iter().any(|part| part.node == node))
            && (args.projects.is_empty() || args.projects.iter().any(|name| adoption.has_project(name)))
    };
    let selected = Vec::from_iter(known.iter().filter(is_selected));
    // Such a node may have what the others lack.
    let silence = (nodes.iter())
        .find(|other| node.is_none() && !answering.contains(&other.name))
        .map(|other| format!("node {} does not answer; see: {}", other.name, advise_wharf(["status"])));
    if args.undo || args.finish {
        check_selection(&selected, &args.projects, silence.as_deref())?;
        if selected.is_empty() {
            return print_line("No project is adopted.");
        }
    }
    node_records::take_over(client, &selected, &nodes, args).await?;
    if args.undo {
        return way_back::undo(client, &selected, args, wait_timeout).await;
    }
    if args.finish {
        return finish::run(client, &selected, &nodes, args).await;
    }

    let begun = Vec::from_iter(selected.into_iter().filter(|adoption| adoption.stage() != Stage::Copying));
    continue_all(client, &begun, args.plan, wait_timeout).await?;
    let mut projects = args.projects.clone();
    projects.retain(|name| !begun.iter().any(|adoption| adoption.has_project(name)));
    if projects.is_empty() && !args.projects.is_empty() {
        return Ok(());
    }

    let surveyed = untrusted::select_surveyed(&nodes, &answering, node);
    let survey = survey::read(client, &surveyed, &nodes, &known, silence.as_deref()).await?;
    let choices = Choices { projects, volumes: args.volumes.iter().cloned().collect() };
    // Docker's ids of the images that their registries name, but do not deliver.
    let mut withheld = BTreeSet::new();
    let proposal = loop {
        let mut proposal = proposal::create(client, &survey, &choices, &known, &withheld).await?;
        proposal.print()?;
        if args.plan || proposal.plan.groups.is_empty() {
            return Ok(());
        }
        confirm("Stop these containers in Docker, and run them on Wharf?", args.yes).await?;
        let Some(image) = preparation::bring_images(client, &mut proposal, &withheld).await? else {
            break proposal;
        };
        // The copy gets another name, and so the stack may get other files than the user has agreed to.
        eprintln!("warning: cannot pull {}; planning again with Docker's copy", escape_value(&image.name));
        withheld.insert(image.id);
    };

    let adoptions = preparation::prepare(client, &survey, &proposal, &known).await?;
    take_over_all(client, &adoptions, wait_timeout).await?;
    print_closing_advice(&adoptions)
}

/// Says what remains to do after `adoptions` have moved.
fn print_closing_advice(adoptions: &[Adoption]) -> Result<()> {
    for line in adoptions.iter().flat_map(|adoption| &adoption.intent.apply_advice) {
        print_line(&clean_message_line(line))?;
    }
    if adoptions.iter().flat_map(|adoption| &adoption.parts).any(|part| !part.record.volumes.is_empty()) {
        print_line(
            "Backup jobs that read Docker's volumes now get old data; to replace them, see: wharf volume backup --help",
        )?;
    }
    let [undo, finish] = ["--undo", "--finish"].map(|option| advise_wharf(["adopt", option]));
    print_line(&format!("Docker keeps its stopped containers and its data; to go back: {undo}"))?;
    print_line(&format!("When you no longer need the way back, run: {finish}"))
}

/// Fails unless `selected` has each of the named `projects`. `silence` is a clause on a node whose records
/// are unknown.
fn check_selection(selected: &[&Adoption], projects: &[String], silence: Option<&str>) -> Result<()> {
    let unknown = projects.iter().find(|name| !selected.iter().any(|adoption| adoption.has_project(name)));
    if let Some(silence) = silence
        && (unknown.is_some() || selected.is_empty())
    {
        let what = unknown.map_or("a project", String::as_str);
        return Err(Failure::failed(format!("cannot tell whether {what} is adopted, because {silence}")));
    }
    match unknown {
        Some(name) => Err(Failure::not_found(format!(
            "{name} is not adopted; to list the adopted projects: {}",
            advise_wharf(["adopt", "--undo", "--plan"])
        ))),
        None => Ok(()),
    }
}

/// Returns the name of a node that the user has given by its name or id.
fn find_ready_node<'a>(nodes: &'a [Node], name: &str) -> Result<&'a str> {
    match nodes.iter().find(|node| node.name == name || node.id == name) {
        Some(node) if node.state() == Some(NodeState::Ready) => Ok(&node.name),
        Some(_) => {
            Err(Failure::failed(format!("node {name} is not ready; see: {}", advise_wharf(["status"]))))
        }
        None => Err(Failure::missing("node", name)),
    }
}

/// Brings adoptions that have stopped Docker's containers to their end. It asks no question, because a user
/// has agreed to them, and their sites may be down.
async fn continue_all(
    client: &Client,
    adoptions: &[&Adoption],
    only_plans: bool,
    wait_timeout: Duration,
) -> Result<()> {
    let mut returned = Vec::new();
    for adoption in adoptions {
        let names = adoption.describe();
        match adoption.stage() {
            Stage::Adopted => {
                if !only_plans && adoption.find_lost_part().is_none() {
                    // This ends the problem about a revived container.
                    steps::run_on_all(client, &adoption.parts, Step::Confirm).await?;
                }
                print_line(&format!("{names}: adopted already"))?;
                for spec in adoption.list_specs() {
                    if list_stack_services(client, &spec.name).await?.is_empty() {
                        print_line(&format!(
                            "{name} runs nowhere, because its stack was removed; to run it on Wharf: wharf \
                             apply; in Docker: {}",
                            advise_wharf(["adopt", "--undo", &spec.name]),
                            name = escape_value(&spec.name)
                        ))?;
                    }
                }
            }
            _ if only_plans => {
                print_line(&format!("{names}: interrupted; to continue: {}", advise_wharf(["adopt"])))?;
            }
            Stage::Returning => {
                eprintln!("{names}: continuing the return to Docker");
                way_back::give_back(client, adoption, wait_timeout).await?;
                returned.push(names);
            }
            Stage::Copying | Stage::Switching => {
                eprintln!("{names}: continuing the adoption");
                take_over_all(client, std::slice::from_ref(*adoption), wait_timeout).await?;
                print_closing_advice(std::slice::from_ref(*adoption))?;
            }
        }
    }
    if returned.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{}: an interrupted return to Docker is now complete; to adopt anew, run this command again",
        returned.join(", ")
    )))
}

/// Takes over one group after the other, so that each is down only for its own switch. After a failure, the
/// earlier groups stay on Wharf, and the others in Docker.
async fn take_over_all(client: &Client, adoptions: &[Adoption], wait_timeout: Duration) -> Result<()> {
    for adoption in adoptions {
        adoption.check_nodes()?;
    }
    for (position, adoption) in adoptions.iter().enumerate() {
        match takeover::take_over(client, adoption, wait_timeout).await {
            Ok(checked) => takeover::print_result(client, adoption, &checked).await?,
            Err(failure) => return Err(retreat(client, &adoptions[position..], failure, wait_timeout).await),
        }
    }
    Ok(())
}

/// Gives adoptions back to Docker after a failure, and returns the failure with what has become of them.
async fn retreat(client: &Client, adoptions: &[Adoption], cause: Failure, wait_timeout: Duration) -> Failure {
    let advice = format!(
        "to continue: {}; to go back to Docker: {}",
        advise_wharf(["adopt"]),
        advise_wharf(["adopt", "--undo"])
    );
    // The way back needs the same controllers and nodes.
    if cause.exit_code == UNREACHABLE {
        return Failure {
            message: format!("{}\nthe adoption is not complete; {advice}", cause.message),
            ..cause
        };
    }
    let mut lines = vec![cause.message];
    for adoption in adoptions {
        let names = adoption.describe();
        lines.push(match way_back::give_back(client, adoption, wait_timeout).await {
            Ok(()) => format!("{names}: not adopted, and running in Docker as before"),
            Err(failure) => {
                format!("{names}: the return to Docker has failed: {}; {advice}", failure.message)
            }
        });
    }
    Failure::failed(lines.join("\n"))
}
