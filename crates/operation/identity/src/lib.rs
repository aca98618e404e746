//! Identities in a cluster: the cluster's certificate authority, certificates, join tokens, and mutually
//! authenticated TLS for all parts of Wharf.
//!
//! A certificate contains an [`Identity`]: the cluster, a [`Role`] and an id. Only these identify a peer.
//! Addresses and host names are not checked, because every role has a fixed server name (see
//! [`Role::server_name`]).

mod access_token;
mod authority;
mod certificate;
mod client_stream;
mod cluster_url;
mod connection_kind;
mod context;
mod credentials;
mod dial;
mod dialer;
mod explain;
pub mod file;
mod forward;
mod issued_token;
mod join;
mod keys;
mod listener;
mod login;
mod names;
mod neighbour;
pub mod oidc;
mod peer;
mod pin;
mod read_ahead;
mod renew;
mod repository_key;
mod role;
mod serve;
mod server_stream;
mod store;
mod tcp;
mod throttle;
mod tls;
mod token;
mod trust;
mod unknown_token;
mod unreachable;
mod vault;

pub use access_token::{AccessTextError, AccessToken, OneTimeCode, generate_account_id};
pub use authority::{Authority, AuthorityError, CA_LIFETIME, CERTIFICATE_LIFETIME, hash_request_key};
pub use certificate::{CertificateError, Leaf, read_registry_id};
pub use cluster_url::{ClusterUrl, InvalidClusterUrl};
pub use connection_kind::{ConnectionKind, MAX_TRANSFERS};
pub use context::ClientContext;
pub use credentials::{Credentials, CredentialsCell, CredentialsError};
pub use dial::{
    DialError, UnreachableKind, channel, connect, fetch_certificate, fetch_docker_certificate, raft_channel,
};
pub use dialer::{Connected, Dialer};
pub use explain::explain;
pub use issued_token::{IssuedToken, TokenRejection, check_token};
pub use join::{InvalidResponse, JoinDetails, JoinError, JoinResult, join, join_with_retries};
pub use keys::{KeyAndRequest, KeyError};
pub use listener::{AcceptedStream, Admission, Listener};
pub use login::{LoggedIn, LoginClient, LoginError};
pub use names::{SubjectName, SubjectNameError};
pub use neighbour::secure_node_connection;
pub use peer::{Peer, require_role};
pub use renew::{RenewError, confirm_authority, renew, spawn_renewal};
pub use repository_key::RepositoryKey;
pub use role::{Identity, IdentityError, Role};
pub use serve::{
    TlsIncoming, TlsPorts, anonymous_grpc_server, grpc_server, tls_incoming, tls_incoming_of_member,
};
pub use server_stream::ServerStream;
pub use store::{IdentityDirectory, StoreError};
pub use tcp::{TcpMonitor, TcpState};
pub use throttle::{AttemptPermit, Throttle};
pub use tls::{Protocols, TlsError, client_config, server_config};
pub use token::{CaHash, JoinToken, TokenError, TokenSecret};
pub use trust::client_verifier;
pub use unknown_token::is_foreign_token;
pub use unreachable::{explain_unreachable, limit_first_connection};
pub use vault::{VAULT_FILE, VaultError, VaultKey};
