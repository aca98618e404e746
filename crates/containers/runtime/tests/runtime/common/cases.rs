//! Runs tables of test cases in containers: each case has a setting, a script that prints the setting's
//! effect, and the expected output.

use std::sync::Arc;

use wharf_runtime::spec::ContainerSpec;

use super::{ContainerResult, Node};

/// Test case: a setting of a container, a script that inspects its effect, and the expected output.
pub struct Case {
    /// Name of the setting in messages.
    key: &'static str,
    configure: fn(&mut ContainerSpec),
    script: String,
    expected: String,
}

pub fn case(
    key: &'static str,
    configure: fn(&mut ContainerSpec),
    script: impl Into<String>,
    expected: impl Into<String>,
) -> Case {
    Case { key, configure, script: script.into(), expected: expected.into() }
}

/// Runs all cases with limited concurrency, and reports all that fail.
pub async fn run_cases(runtime: &'static str, cases: Vec<Case>) {
    let node = Arc::new(Node::new(runtime));
    let slots = Arc::new(tokio::sync::Semaphore::new(8));
    let mut runs = tokio::task::JoinSet::new();
    for (number, case) in cases.into_iter().enumerate() {
        let node = Arc::clone(&node);
        let slots = Arc::clone(&slots);
        runs.spawn(async move {
            let _permit = slots.acquire().await.unwrap();
            let mut spec = node.script(&format!("case-{number}"), &case.script);
            (case.configure)(&mut spec);
            let outcome = match node.try_run(&spec).await {
                Ok(ContainerResult { stdout, .. }) if stdout == case.expected => return None,
                Ok(finished) => format!("{:?}, stderr {:?}", finished.stdout, finished.stderr),
                Err(error) => format!("an error: {error}"),
            };
            Some(format!("{}: expected {:?}, found {outcome}", case.key, case.expected))
        });
    }
    let failures: Vec<String> = runs.join_all().await.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{runtime}:\n{}", failures.join("\n"));
    node.assert_clean().await;
}
