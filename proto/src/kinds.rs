//! Describes each kind of object once for all clients. `wharf get`, `describe`, `inspect` and `rm`, watches,
//! shell completion, suggestions and the lists of the web console are all driven by the tables in this file.
//!
//! Each kind has a submodule that defines its [`Description`] (names and calls), and implements [`Described`]
//! (rows and details) for its protobuf message.

mod account;
mod cells;
mod controller;
mod event;
mod file;
mod image;
mod network;
mod node;
mod registry;
mod route;
mod service;
mod source;
mod stack;
mod task;
mod volume;

pub use cells::{Cell, Row, Value};
pub use file::{CONFIGS, SECRETS};
pub use image::IMAGE_PAGE;
pub use network::NETWORKS;
pub use registry::REGISTRIES;
pub use route::{CERTIFICATES, ROUTES};
pub use service::{JOBS, SERVICES};
pub use source::SOURCES;
pub use stack::STACKS;
pub use task::TASKS;
pub use volume::VOLUME_PAGE;

use crate::v1::{self, Kind, Object, WriteResponse, control_api_client::ControlApiClient, object};
use bytes::Bytes;
use std::borrow::{Borrow, Cow};
use tonic::{Request, Response, Status, codegen::BoxFuture};

/// Kinds that users can name, in the order of `wharf get --help`.
pub const KINDS: &[&Description] = &[
    &STACKS,
    &SERVICES,
    &TASKS,
    &JOBS,
    &node::NODES,
    &controller::CONTROLLERS,
    &event::EVENTS,
    &image::IMAGES,
    &SECRETS,
    &CONFIGS,
    &volume::VOLUMES,
    &NETWORKS,
    &REGISTRIES,
    &SOURCES,
    &ROUTES,
    &CERTIFICATES,
];

/// Lists of the console, in the order of its navigation.
pub const PAGES: &[&Page] = &[&VOLUME_PAGE, &network::PAGE, &IMAGE_PAGE, &file::PAGE];

/// Implements the conversions between [`Object`], a protobuf `oneof`, and the message of each of its
/// variants.
macro_rules! connect_messages {
    ($($variant:ident($message:ident),)*) => {
        impl Object {
            /// Returns the message of the object, or `None` if only a newer version knows its kind.
            #[must_use]
            pub fn message(&self) -> Option<&dyn Described> {
                match self.object.as_ref()? {
                    $(object::Object::$variant(message) => Some(Borrow::<v1::$message>::borrow(message)),)*
                }
            }
        }
        $(
            impl From<v1::$message> for Object {
                fn from(message: v1::$message) -> Self {
                    Object { object: Some(object::Object::$variant(message.into())) }
                }
            }

            impl FromObject for v1::$message {
                fn from_object(object: Object) -> Option<Self> {
                    let object::Object::$variant(message) = object.object? else { return None };
                    Some(message.into())
                }
            }
        )*
    };
}

connect_messages! {
    Stack(Stack),
    Service(Service),
    Task(Task),
    Node(Node),
    Controller(Controller),
    Event(Event),
    File(StoredFile),
    Volume(Volume),
    Network(Network),
    Registry(Registry),
    Source(Source),
    Account(AccessRecord),
    Route(Route),
    Certificate(SiteCertificate),
}

/// Names and calls of a kind, which clients need before they have an object of it.
pub struct Description {
    /// Kind in the API.
    pub kind: Kind,
    /// Name in messages, in the singular.
    pub name: &'static str,
    /// Name on the command line.
    pub plural: &'static str,
    /// Other names on the command line.
    pub aliases: &'static [&'static str],
    /// True if `wharf` lists the objects with a dedicated call, because not all controllers support the kind
    /// in the general call `Get`.
    pub has_own_call: bool,
    /// True if `wharf describe` accepts the kind.
    pub has_details: bool,
    /// Call that removes an object by its name; `None` if there is no such general call.
    pub remove: Option<RemoveCall>,
    /// If set, `wharf rm` refuses the kind with this message. A command of the kind, such as `wharf network
    /// rm`, may still use `remove`.
    pub rm_refusal: Option<&'static str>,
}

// A derived form would show the address of a function, which differs between copies of one description.
impl std::fmt::Debug for Description {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.kind.fmt(formatter)
    }
}

/// Sends the request that removes an object.
pub type RemoveCall =
    fn(ControlApiClient<crate::Transport>, Request<Removal>) -> BoxFuture<Response<WriteResponse>, Status>;

/// Request to remove an object of any kind.
#[derive(Clone, Debug)]
pub struct Removal {
    /// Id of the write.
    pub request_id: Bytes,
    /// Name of the object.
    pub name: String,
}

impl Description {
    /// Returns the description of a kind that can only be listed and inspected.
    const fn new(
        kind: Kind,
        name: &'static str,
        plural: &'static str,
        aliases: &'static [&'static str],
    ) -> Self {
        let has_own_call = false;
        let has_details = false;
        Description { kind, name, plural, aliases, has_own_call, has_details, remove: None, rm_refusal: None }
    }

    /// Returns the kind that a word of the command line names, in small or capital letters.
    #[must_use]
    pub fn parse(word: &str) -> Option<&'static Self> {
        let is_word = |known: &&str| known.eq_ignore_ascii_case(word);
        KINDS.iter().copied().find(|kind| is_word(&kind.plural) || kind.aliases.iter().any(is_word))
    }

    /// Returns whether the call `Get` finds an object of this kind by its name. It does not for events,
    /// because many have the same name.
    #[must_use]
    pub fn is_found_by_name(&self) -> bool {
        !self.has_own_call && self.kind != Kind::Event
    }
}

// `kind` is not unique: jobs and services have the same.
impl PartialEq for Description {
    fn eq(&self, other: &Self) -> bool {
        self.plural == other.plural
    }
}

impl Eq for Description {}

/// List of objects in the console.
#[derive(Debug)]
pub struct Page {
    /// Kinds of the objects.
    pub kinds: &'static [Kind],
    /// Address, without its slash.
    pub address: &'static str,
    /// Entry in the navigation.
    pub label: &'static str,
    /// Path of its icon in SVG, in a square of 18 units.
    pub icon: &'static str,
    /// Heading: the name of the objects in the plural.
    pub title: &'static str,
    /// Sentence below the heading.
    pub summary: &'static str,
    /// Text in place of a table without rows.
    pub empty: &'static str,
    /// Command that lists all objects.
    pub list_command: &'static str,
    /// Pairs of a purpose and a command line, for actions that the page does not offer.
    pub commands: &'static [(&'static str, &'static str)],
}

/// Message of an object, as people see it.
pub trait Described {
    /// Returns the name by which users select the object.
    fn name(&self) -> Cow<'_, str>;

    /// Returns what distinguishes the object from all others of its kind, even after it has got another name.
    fn key(&self) -> Cow<'_, str> {
        self.name()
    }

    /// Returns the row in `wharf get`.
    fn row(&self) -> Row;

    /// Returns the row in the console.
    fn page_row(&self) -> Row {
        self.row()
    }

    /// Returns the lines of `wharf describe`.
    fn details(&self) -> Row {
        Row::default()
    }

    /// Returns the tables below these lines.
    fn detail_tables(&self) -> Vec<Vec<Row>> {
        Vec::new()
    }
}

/// Message that an [`Object`] can contain.
pub trait FromObject: Sized {
    /// Returns the message of an object, or `None` if it has another message type.
    fn from_object(object: Object) -> Option<Self>;
}

impl FromObject for Object {
    fn from_object(object: Object) -> Option<Self> {
        Some(object)
    }
}

impl Kind {
    /// Returns the name of the kind in messages and events, such as `task`.
    #[must_use]
    pub fn word(self) -> String {
        self.as_str_name().trim_start_matches("KIND_").replace('_', " ").to_lowercase()
    }
}

impl From<Box<v1::Service>> for v1::Service {
    fn from(service: Box<v1::Service>) -> Self {
        *service
    }
}

impl Object {
    /// Returns [`Described::name`], which is empty for an unknown kind.
    #[must_use]
    pub fn name(&self) -> String {
        self.message().map(|message| message.name().into_owned()).unwrap_or_default()
    }

    /// Returns [`Described::key`], which is empty for an unknown kind.
    #[must_use]
    pub fn key(&self) -> String {
        self.message().map(|message| message.key().into_owned()).unwrap_or_default()
    }
}
