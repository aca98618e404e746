//! `wharf-registry`: an OCI distribution registry, which stores container images and serves them to clients.
//!
//! Implements the distribution specification 1.1: pull (with ranges), push (in one request, in two, or in
//! chunks that can be resumed), mounting of blobs from another repository, tags and the catalog in pages,
//! deletion, and the referrers API. Accepts OCI image manifests and indexes, Docker schema 2 manifests and
//! lists, and SHA-256 and SHA-512 digests.
//!
//! # Access control
//! Every request needs an identity: a certificate of the cluster, which agents, controllers and the admin
//! have, or an account with a password. Accounts contain patterns of the repositories that they may pull
//! from, push to and delete in. Clients exchange the password for a token at `/v2/token`, as docker, podman,
//! skopeo and containerd do, or send it with each request. `--anonymous-pull` lets everyone pull, and
//! `--allow-everyone` admits everyone for trials. `access` contains the rules.
//!
//! # Transport
//! A registry that has joined a cluster (`--join`, `--token`) presents a certificate of the cluster's
//! certificate authority, which agents trust, and renews it. `--tls-cert` and `--tls-key` set another
//! certificate, which is read again when its files change. Plain HTTP is served on a loopback address, or
//! with `--plain-http`.
//!
//! # Replicas
//! All lasting state is in the store, including accounts and the key for tokens, so any registry on the same
//! store can handle any request. `storage` describes the store, which is a directory or a bucket of an S3
//! server. In a cluster, standbys can keep copies of a directory (`replication`).
//!
//! # Limits
//! Each upload of a blob uses about 2 MiB of memory, or 16 MiB with an S3 server. Limits are 4 MiB for a
//! manifest, 255 characters for a name and 128 for a tag, 10,000 chunks and `--max-blob-bytes` for an upload,
//! one minute between two chunks of a body, 512 connections, and 16 parallel requests per connection. Further
//! connections replace connections that are idle. An upload without new data for `--upload-ttl` is removed.

mod access;
mod api;
mod cache;
mod cluster;
mod error;
mod in_use;
mod manifest;
mod metrics;
mod name;
mod options;
mod pattern;
mod program;
mod replication;
mod route;
mod server;
mod storage;

pub use access::{
    AccountChange, AccountError, AccountName, Accounts, AnonymousAccess, Grants, NewPassword, PasswordError,
};
pub use cache::{CacheSettings, find_recently_used, forget_unused};
pub use cluster::{Cluster, ControllerError};
pub use in_use::{ClusterImages, fetch_images_in_use};
pub use name::{NameError, RepoName};
pub use pattern::{Pattern, PatternError};
pub use program::run_program;
pub use server::{Server, Settings};
pub use storage::{
    ExpiredTag, GarbageOptions, GarbageStats, ImageInUse, Keep, Limits, Location, RetentionRule,
    RetentionRuleError, Storage, StorageError, UntaggedManifest,
};
