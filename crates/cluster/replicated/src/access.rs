//! Decides what a user may do. The leader calls these functions before it proposes a command, so a corrected
//! rule needs no feature level. Only the checks in `authors` also run in the state machine.
//!
//! * `rights`: the roles of a caller; `actions`: the role that
//!   each action needs
//! * `privileges`: settings that reach beyond a stack; `permits`: checks them against the exceptions that
//!   admins have made; `missing_permits`: lists all exceptions that a stack lacks
//! * `commands`: checks that several commands share; `objects`: checks of volumes, networks, secrets and
//!   configs
//! * `sockets`: rights of containers that mount Docker's socket; `containers`: who may enter a container
//! * `images`: who may write an image; `pulls`: which images a node may get from other nodes
//! * `routes`: who may use a host name; `forward_auth`: protects the services that authenticate the requests
//!   of routes
//! * `connections`: who may make a controller call a server; `metadata`: the clouds' metadata services
//! * `authors`: keeps later actions, which have no caller, within the rights of the user who wrote the spec
//! * `quotas`: limits and usage
//! * `hidden_names`: keeps the objects of other stacks out of rejections

mod actions;
mod authors;
mod commands;
mod connections;
mod containers;
mod followed_tags;
mod foreign_volumes;
mod forward_auth;
mod hidden_names;
mod image_reads;
mod images;
mod metadata;
mod missing_permits;
mod objects;
mod permits;
mod privileges;
mod pulls;
mod quotas;
mod rights;
mod routes;
mod shown_labels;
mod sockets;

pub use wharf_model::{
    ROLE_LABEL, STACK_LABEL, STACK_LABELS, find_file_owner, find_labelled_stack, find_network_owner,
    find_owner, find_service_owner, find_volume_owner, mounts_socket,
};

pub use actions::Action;
pub use authors::{
    check_authorship, check_late_permits, credit_template, record_author, record_backup_authors,
    record_undo_author,
};
pub(crate) use authors::{check_late_entry, check_late_volume, may_author_read, may_labels_control};
pub(crate) use commands::User;
pub use commands::find_operation;
pub use connections::{Reach, check_connection, is_public, suggest_connection_permit};
pub use containers::check_entry;
pub use followed_tags::{
    are_updates_guarded, check_service_images, check_source_images, describe_exposed_images,
};
pub use foreign_volumes::check_foreign_volumes;
pub(crate) use forward_auth::would_be_asked;
pub use forward_auth::{find_host, is_of_admin, list_host_names};
pub use hidden_names::hide_foreign_names;
pub use image_reads::{ImageRead, check_image_read, tabulate_image_reads};
pub use images::{
    ImageWrite, check_image_write, check_registry_call, find_image_store, is_own_registry,
    is_pushed_to_cluster, list_local_registries, may_refresh_image,
};
pub use metadata::{MetadataService, list_metadata_services};
pub use missing_permits::{check_build_permits, list_missing_permits};
pub use objects::{Subject, check_backup_policy, label_with_stack, share_declared_networks};
pub(crate) use objects::{
    check_existing_ids, check_network, check_volume, has_other_users, to_backup_privilege,
};
pub use permits::{check_privilege, is_permitted, is_permitted_for};
pub use privileges::{PRIVILEGE_KINDS, Privilege, list_service_privileges, list_volume_privileges};
pub use pulls::{find_pinned_digest, may_get_image};
pub(crate) use quotas::check_usage;
pub use quotas::{Usage, check_new_limits, list_missing_limits, measure_usage};
pub use rights::{Refusal, Rights};
pub(crate) use routes::{check_proxy_ports, check_rename};
pub use routes::{
    has_limited_routes, is_route_label, limit_routes, list_waived_permits, may_borrow_middleware,
    may_have_router,
};
pub use shown_labels::{is_hidden_label, mask_labels};
pub use sockets::{SocketUpdate, assign_socket_account, find_socket_rights};
