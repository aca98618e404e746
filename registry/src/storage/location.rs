//! Where the store is: a directory, or a bucket with the S3 protocol.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, RetryConfig};

use super::StorageError;

const S3_SCHEME: &str = "s3://";
/// Maximum time without data from the S3 server.
const READ_TIMEOUT: &str = "60 seconds";
/// Maximum time for a request to the S3 server. A slow client needs hours to read a large blob.
const REQUEST_TIMEOUT: &str = "1 day";
/// Time after which a failed request to the S3 server is not repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum delay before a request is repeated, so that it succeeds soon after an outage.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Place where a registry stores its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// Directory `store` in this data directory. One registry can serve it.
    Directory(PathBuf),
    /// Bucket of an S3 server. Any number of registries can serve it. The server's address and the
    /// credentials are in the usual variables, such as `AWS_ENDPOINT_URL` and `AWS_ACCESS_KEY_ID`.
    S3 {
        /// Name of the bucket.
        bucket: String,
        /// Beginning of the names of all objects; can be empty.
        prefix: String,
    },
}

impl FromStr for Location {
    type Err = anyhow::Error;

    /// Parses `s3://BUCKET/PREFIX`, or the path of a data directory.
    fn from_str(text: &str) -> Result<Self> {
        let Some(address) = text.strip_prefix(S3_SCHEME) else {
            // A mistyped address such as `s3:/bucket` must not be taken for a relative directory, which would
            // store the images on this machine.
            let is_like_address = text.contains(':') || text.to_ascii_lowercase().starts_with("s3");
            if is_like_address && !text.starts_with(['/', '.']) {
                bail!(
                    "{text:?} is neither a bucket nor a directory: use {S3_SCHEME}BUCKET/PREFIX, or start the path of a \
                     directory with / or ./"
                );
            }
            return Ok(Location::Directory(PathBuf::from(text)));
        };
        let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
        ensure!(!bucket.is_empty(), "{text:?} has no bucket: use {S3_SCHEME}BUCKET/PREFIX");
        Ok(Location::S3 { bucket: bucket.to_owned(), prefix: prefix.trim_end_matches('/').to_owned() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "{S3_SCHEME}{bucket}"),
            Location::S3 { bucket, prefix } => write!(f, "{S3_SCHEME}{bucket}/{prefix}"),
        }
    }
}

/// Returns a client for a bucket. The settings come from the variables `AWS_*`.
pub(super) fn open_bucket(bucket: &str, prefix: &str) -> Result<Arc<dyn ObjectStore>, StorageError> {
    // `object_store` builds its own HTTP client, which uses the process's default crypto provider of rustls.
    // An error only means that one is installed already.
    let _ = Arc::unwrap_or_clone(wharf_tls::crypto_provider()).install_default();
    let builder = AmazonS3Builder::from_env();
    if !has_credentials(&builder) {
        return Err(StorageError::NoCredentials);
    }
    let backoff = BackoffConfig { max_backoff: MAX_RETRY_DELAY, ..BackoffConfig::default() };
    // Only the time limits the number of attempts.
    let retry = RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: RETRY_TIMEOUT };
    let option = AmazonS3ConfigKey::Client;
    let store = builder
        .with_bucket_name(bucket)
        // The address of the server says whether to use TLS.
        .with_config(option(ClientConfigKey::AllowHttp), "true")
        .with_config(option(ClientConfigKey::ReadTimeout), READ_TIMEOUT)
        .with_config(option(ClientConfigKey::Timeout), REQUEST_TIMEOUT)
        .with_retry(retry)
        .build()?;
    Ok(Arc::new(PrefixStore::new(store, prefix)))
}

/// Returns whether the variables contain credentials, or say where to get them. Without this check, the
/// client would ask the metadata service of AWS, which other networks don't have.
fn has_credentials(builder: &AmazonS3Builder) -> bool {
    use AmazonS3ConfigKey as Key;
    let is_set = |key: Key| builder.get_config_value(&key).is_some();
    is_set(Key::AccessKeyId)
        || is_set(Key::SecretAccessKey)
        || (is_set(Key::WebIdentityTokenFile) && is_set(Key::RoleArn))
        || is_set(Key::ContainerCredentialsRelativeUri)
        || (is_set(Key::ContainerCredentialsFullUri) && is_set(Key::ContainerAuthorizationTokenFile))
        || is_set(Key::MetadataEndpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_bucket() {
        let s3 = |bucket: &str, prefix: &str| Location::S3 { bucket: bucket.into(), prefix: prefix.into() };
        for (text, location) in [
            ("/var/lib/registry", Location::Directory("/var/lib/registry".into())),
            ("s3://images", s3("images", "")),
            ("s3://images/team/a", s3("images", "team/a")),
        ] {
            assert_eq!(text.parse::<Location>().unwrap(), location);
            assert_eq!(location.to_string(), text);
        }
        assert_eq!("s3://images/a/".parse::<Location>().unwrap(), s3("images", "a"));
        assert!("s3:///a".parse::<Location>().unwrap_err().to_string().contains("no bucket"));
        for wrong in ["s3:/images", "S3://images", "s3//images", "s3:images", "https://s3.lan/images"] {
            assert!(wrong.parse::<Location>().unwrap_err().to_string().contains("s3://BUCKET"), "{wrong}");
        }
        for path in ["data", "./s3:/images", "/srv/s3:images"] {
            assert_eq!(path.parse::<Location>().unwrap(), Location::Directory(path.into()));
        }
    }

    #[test]
    fn credentials_are_required() {
        let with = |settings: &[(AmazonS3ConfigKey, &str)]| {
            let settings = settings.iter().copied();
            settings.fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value))
        };
        use AmazonS3ConfigKey::{AccessKeyId, Endpoint, MetadataEndpoint, RoleArn, WebIdentityTokenFile};
        for settings in [
            &[(AccessKeyId, "key")][..],
            &[(WebIdentityTokenFile, "/token"), (RoleArn, "role")],
            &[(MetadataEndpoint, "http://localhost")],
        ] {
            assert!(has_credentials(&with(settings)), "{settings:?}");
        }
        for settings in [&[][..], &[(Endpoint, "http://localhost")], &[(WebIdentityTokenFile, "/token")]] {
            assert!(!has_credentials(&with(settings)), "{settings:?}");
        }
    }
}
