//! Lists the tasks of a stack.

use wharf_client::{
    Client, Result,
    objects::list_request,
    v1::{GetRequest, Kind, Task},
};

pub async fn list_tasks(client: &Client, stack: &str) -> Result<Vec<Task>> {
    client.list(&GetRequest { stack: stack.to_owned(), ..list_request(Kind::Task) }).await
}
