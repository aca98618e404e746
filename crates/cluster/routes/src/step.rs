//! Steps of HTTP middlewares, such as redirects, logins and rate limits. The leader derives them from the
//! labels of services, and each node's proxy applies them to the requests and responses of a route.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::table::{Backend, Pool};

/// Action of a middleware. Names of headers are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Redirects requests that have another scheme or port.
    RedirectScheme {
        /// `http` or `https`.
        scheme: String,
        /// Port; `None` for the port of the proxy.
        port: Option<u16>,
        /// True if clients may remember the redirect.
        is_permanent: bool,
    },
    /// Redirects requests whose URL matches.
    RedirectRegex {
        /// Expression and new URL.
        replacement: Replacement,
        /// True if clients may remember the redirect.
        is_permanent: bool,
    },
    /// Asks for a password.
    BasicAuth(BasicAuth),
    /// Asks another service whether the request may pass.
    ForwardAuth(Box<ForwardAuth>),
    /// Refuses clients outside of some ranges.
    AllowAddresses {
        /// Allowed addresses.
        ranges: Vec<IpNet>,
        /// Position of the client in `X-Forwarded-For`, from the end; 0 for the address of the connection.
        depth: usize,
        /// Status of a refusal; `None` for 403.
        #[serde(default)]
        status: Option<u16>,
    },
    /// Limits the requests of each client on each node.
    RateLimit {
        /// Requests in each period.
        average: u32,
        /// Length of a period in milliseconds.
        period: u64,
        /// Requests that may arrive at once.
        burst: u32,
    },
    /// Limits the requests that each node serves at the same time.
    LimitInFlight {
        /// Largest number for each group.
        amount: u32,
        /// Requests that count together.
        group: RequestGroup,
    },
    /// Replaces some responses with pages of another service.
    ErrorPages(Box<ErrorPages>),
    /// Refuses bodies with more bytes.
    LimitBody(u64),
    /// Sets headers of the request. An empty value removes a header.
    SetRequestHeaders(Vec<(String, String)>),
    /// Sets headers of the response. An empty value removes a header.
    SetResponseHeaders(Vec<(String, String)>),
    /// Sets `Strict-Transport-Security` in responses over HTTPS.
    RequireHttps(String),
    /// Allows requests from pages of other origins.
    Cors(Box<Cors>),
    /// Removes the first of these beginnings that the path has.
    StripPrefix(Vec<String>),
    /// The same with regular expressions.
    StripPrefixRegex(Vec<String>),
    /// Puts a text before the path.
    AddPrefix(String),
    /// Replaces the path if it matches.
    ReplacePath(Replacement),
    /// Compresses responses with gzip.
    Compress {
        /// Size of the smallest response to compress.
        min_bytes: u64,
        /// Media types that stay as they are.
        excluded_types: Vec<String>,
    },
}

/// Regular expression, and the text for its matches, in which `$1` stands for the first group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The expression.
    pub regex: String,
    /// The text.
    pub text: String,
}

/// Settings of HTTP's basic authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicAuth {
    /// Names of users, and hashes of their passwords as `htpasswd` writes them.
    pub users: Vec<(String, String)>,
    /// File with further users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users_file: Option<UsersFile>,
    /// SHA-256 digest of a password that is valid with any name. The agent computes it from `users_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_digest: Option<[u8; 32]>,
    /// Text that browsers may show.
    pub realm: String,
    /// True if the task does not get the password.
    pub removes_header: bool,
    /// Header in which the task gets the user's name.
    pub user_header: Option<String>,
}

/// Reference to a secret or config that contains users. The routing table does not contain the content,
/// because the leader derives the table without the key that decrypts secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsersFile {
    /// Its path in a container. Parsing the labels sets this field; the leader adds the next two.
    pub path: String,
    /// Its full name.
    pub name: String,
    /// Version of its content.
    pub version: String,
    /// True if it has one password instead of users.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_password: bool,
}

/// Requests that count together for a limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestGroup {
    /// Requests for one host.
    Host,
    /// Requests of one client.
    Client,
    /// Requests with one value of this header.
    Header(String),
}

/// Settings for replacing responses with pages of another service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorPages {
    /// First and last status of each range of responses that are replaced.
    pub statuses: Vec<(u16, u16)>,
    /// Ranges for which the client gets another status.
    pub rewrites: Vec<((u16, u16), u16)>,
    /// Path and query of a page, with `{status}`, `{originalStatus}` and `{url}`.
    pub query: String,
    /// Tasks that serve the pages. Parsing the labels sets only the name; the leader adds the rest.
    pub backend: Backend,
}

/// Settings for asking another service whether a request may pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// Host of the URL, with its port.
    pub authority: String,
    /// Path and query of the URL.
    pub path: String,
    /// Tasks to ask. Parsing the labels sets only the port and the scheme; the leader adds the services.
    pub pool: Pool,
    /// Headers of the request that the service gets; all if this is empty.
    pub request_headers: Vec<String>,
    /// Headers of the service's response that are added to the request.
    pub response_headers: Vec<String>,
    /// Regular expression for the names of further such headers.
    pub response_header_regex: Option<String>,
    /// Cookies of the service's response that the client gets.
    pub response_cookies: Vec<String>,
}

/// Settings for requests from pages of other origins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    /// Allowed origins, or `*`.
    pub origins: Vec<String>,
    /// Regular expressions for further origins.
    pub origin_regexes: Vec<String>,
    /// Headers for the response to a preflight request.
    pub preflight_headers: Vec<(String, String)>,
    /// Headers for other responses.
    pub response_headers: Vec<(String, String)>,
}
