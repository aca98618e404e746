//! The running tasks of all stacks that the visitor may see, ranked by what they use.

use std::cmp::Reverse;

use maud::html;
use wharf_model::TaskState;
use wharf_proto::v1::{Kind, Task};

use super::View;
use crate::{
    api::{Result, Visitor, list_request},
    html::{objects::render_tasks, render_list_heading},
    live::usage::Readings,
    search::split_words,
};

pub(super) async fn load(visitor: &Visitor, filter: &str) -> Result<View> {
    let mut tasks: Vec<Task> = visitor.get(list_request(Kind::Task)).await?;
    let readings = Readings::load_recent(visitor, /* name */ None).await;
    let words = split_words(filter);
    tasks.retain(|task| {
        let text = format!("{} {}", task.name, task.node).to_lowercase();
        task.state() == Some(TaskState::Running) && words.iter().all(|word| text.contains(word.as_str()))
    });
    tasks.sort_by_cached_key(|task| Reverse(readings.find(task).map(|used| used.memory)));
    let summary = "Running tasks with what they have used in the last minute, the most memory first.";
    let content = html! {
        (render_list_heading("Tasks", summary, filter))
        section #tasks aria-label="Tasks" { (render_tasks(&tasks, &readings, &visitor.rights)) }
    };
    // The page has no watch, because tasks change too often in a large cluster.
    Ok(View::new("Tasks", "tasks", content))
}
