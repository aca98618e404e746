//! Deploys a Compose file to the current context of `wharf`, and waits until its tasks run:
//! `cargo run -p wharf-client --example deploy -- compose.yaml`

use std::{env, error::Error, process::ExitCode, time::Duration};
use wharf_client::{
    Client, LoadInput,
    apply::{Stack, Step},
    rollout::Progress,
};

#[tokio::main]
async fn main() -> ExitCode {
    match deploy().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn deploy() -> Result<(), Box<dyn Error>> {
    let file = env::args_os().nth(1).ok_or("usage: deploy FILE")?;
    let input =
        LoadInput { files: vec![file.into()], working_dir: env::current_dir()?, ..LoadInput::default() };
    let stack = Stack::load(&input)?;
    stack.warnings.iter().for_each(|warning| eprintln!("{warning}"));
    let client = Client::from_context(None)?;
    Ok(client.deploy(stack, Duration::from_secs(300), print_step).await?)
}

fn print_step(step: Step<'_>) {
    match step {
        Step::Unpinned(problem) => eprintln!("warning: {} is not pinned: {}", problem.image, problem.cause),
        Step::Planned(plan) => {
            plan.changes.iter().for_each(|change| println!("{} {}", change.action, change.service));
        }
        Step::Rollout(Progress::Status(service, status)) => println!("{}: {status:?}", service.name),
        Step::Rollout(Progress::Removed(service)) => println!("{service}: removed"),
        Step::Rollout(Progress::Unhealthy(task)) => println!("{}: {}", task.name, task.message),
    }
}
