//! Lists of objects, with the type of their kind.

use crate::{Client, Result};
use wharf_proto::kinds::FromObject;
use wharf_proto::v1::{self, GetRequest, Kind, Object};

/// Returns a request for all objects of a kind.
pub fn list_request(kind: Kind) -> GetRequest {
    GetRequest { kind: kind.into(), ..GetRequest::default() }
}

/// Returns the objects of one type, and leaves out the others.
pub fn into_listed<T: FromObject>(objects: Vec<Object>) -> Vec<T> {
    objects.into_iter().filter_map(T::from_object).collect()
}

/// Defines short names of [`into_listed`] for the types that are read most often.
macro_rules! define_conversions {
    ($($function:ident: $type:ident,)*) => {$(
        /// Returns the objects of this type, and leaves out the others.
        pub fn $function(objects: Vec<Object>) -> Vec<v1::$type> {
            into_listed(objects)
        }
    )*};
}

define_conversions! {
    into_stacks: Stack,
    into_services: Service,
    into_tasks: Task,
    into_nodes: Node,
    into_controllers: Controller,
    into_events: Event,
    into_volumes: Volume,
    into_networks: Network,
    into_registries: Registry,
}

impl Client {
    /// Lists the objects that a request selects. `T` is the type of the request's kind.
    ///
    /// # Errors
    /// As [`Client::call`].
    ///
    /// # Examples
    #[doc = example!("list")]
    pub async fn list<T: FromObject>(&self, request: &GetRequest) -> Result<Vec<T>> {
        self.get(request).await.map(into_listed)
    }
}
