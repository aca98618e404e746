//! Reads the labels `traefik.http.middlewares.NAME.KIND.OPTION`, and converts each middleware into the steps
//! that Wharf's proxy applies to a request.
//!
//! Unknown options usually cause only a warning. In middlewares that control access, they make the middleware
//! unusable, because ignoring them could leave a route unprotected.
//!
//! `Options` holds the labels that are not read yet, under their remaining lowercase names, and each call
//! removes those that it handles. `ignore*` accepts a label silently. `refuse_rest` fails if any labels
//! remain, and `report_rest` only warns about them.

use std::num::NonZeroU32;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::{
    LabelProblem, Middleware,
    balancer::parse_scheme,
    headers::read_headers,
    options::{
        Options, describe_ineffective, describe_unsupported, parse_duration, parse_header_name,
        parse_header_value, parse_number, parse_port, parse_text, parse_token,
    },
    parse_middleware_reference, strip_provider,
};
use crate::{
    host::parse_host,
    rule::{check_regex, parse_range},
    step::{BasicAuth, ErrorPages, ForwardAuth, Replacement, RequestGroup, Step, UsersFile},
    table::{Backend, Pool, Port, Scheme},
};

/// Highest allowed cost of a bcrypt hash. A check at this cost takes a second, and each further step doubles
/// that.
const MAX_BCRYPT_COST: u32 = 14;

/// Reads the labels of one middleware, whose remaining names are `KIND.OPTION`. They must all have the same
/// kind.
pub(super) fn read_middleware(
    mut labels: Options<'_>,
    problems: &mut Vec<LabelProblem>,
) -> Result<Middleware, LabelProblem> {
    let mut kinds = labels.take_groups("");
    let Some((kind, mut options)) = kinds.pop_first() else {
        return Err(describe_unsupported(labels.any_label));
    };
    if let Some(second) = kinds.values().next() {
        return Err(LabelProblem::new(
            second.any_label,
            format!("belongs to a middleware of the kind {kind:.40}"),
            "give it another name",
        ));
    }
    // A middleware without options is written as `compress=true`, and that label has the empty key here.
    // `compress=false` turns it off.
    if options.take("").is_some_and(|value| value.eq_ignore_ascii_case("false")) && options.is_empty() {
        return Ok(Middleware::Steps(Vec::new()));
    }
    let middleware = match kind.as_str() {
        "chain" => Middleware::Chain(options.require_list("middlewares", parse_middleware_reference)?),
        "headers" => Middleware::Steps(read_headers(&mut options)?),
        _ => Middleware::Steps(read_step(&kind, &mut options)?.into_iter().collect()),
    };
    if matches!(kind.as_str(), "basicauth" | "forwardauth" | "ipallowlist" | "ipwhitelist") {
        options.refuse_rest()?;
    }
    options.report_rest(problems);
    Ok(middleware)
}

/// Returns the step for a middleware, or `None` if the proxy has nothing to do for it.
fn read_step(kind: &str, options: &mut Options<'_>) -> Result<Option<Step>, LabelProblem> {
    Ok(Some(match kind {
        "redirectscheme" => Step::RedirectScheme {
            scheme: options.require("scheme", parse_token)?.to_ascii_lowercase(),
            port: options.parse("port", parse_port)?,
            is_permanent: options.parse_flag("permanent")?,
        },
        "redirectregex" => Step::RedirectRegex {
            replacement: read_replacement(options)?,
            is_permanent: options.parse_flag("permanent")?,
        },
        "basicauth" => Step::BasicAuth(read_basic_auth(options)?),
        "forwardauth" => Step::ForwardAuth(Box::new(read_forward_auth(options)?)),
        "ipallowlist" | "ipwhitelist" => {
            // As in Traefik, 0 stands for the default.
            options.ignore_value("rejectstatuscode", |status| status == "0");
            let status = options.parse("rejectstatuscode", parse_status)?;
            let depth = options.parse("ipstrategy.depth", parse_number)?.unwrap_or(0);
            Step::AllowAddresses { ranges: options.require_list("sourcerange", parse_range)?, depth, status }
        }
        "stripprefix" => {
            options.ignore(&["forceslash"]);
            Step::StripPrefix(options.require_list("prefixes", parse_text)?)
        }
        "stripprefixregex" => Step::StripPrefixRegex(options.require_list("regex", check_regex)?),
        "addprefix" => Step::AddPrefix(options.require("prefix", parse_text)?),
        "replacepath" => {
            // This is converted to a regular expression that matches the whole path. In its replacement, a
            // literal `$` is written as `$$`.
            let text = options.require("path", parse_text)?.replace('$', "$$");
            Step::ReplacePath(Replacement { regex: "(?s)^.*$".to_owned(), text })
        }
        "replacepathregex" => Step::ReplacePath(read_replacement(options)?),
        "compress" => Step::Compress {
            min_bytes: options.parse("minresponsebodybytes", parse_number)?.unwrap_or(1024),
            excluded_types: options
                .parse_list("excludedcontenttypes", |name| Ok(name.to_ascii_lowercase()))?,
        },
        "errors" => Step::ErrorPages(Box::new(read_error_pages(options)?)),
        "inflightreq" => Step::LimitInFlight {
            amount: options.require("amount", parse_number::<NonZeroU32>)?.get(),
            group: read_request_group(&mut options.take_prefixed("sourcecriterion."))?,
        },
        "ratelimit" => return read_rate_limit(options),
        "buffering" => {
            // Bodies are streamed, so only the limit for requests remains.
            return Ok(options
                .parse("maxrequestbodybytes", parse_number)?
                .filter(|bytes| *bytes > 0)
                .map(Step::LimitBody));
        }
        // This needs no step, because the proxy always retries with other tasks when that is safe.
        "retry" => {
            options.ignore(&["attempts", "initialinterval"]);
            return Ok(None);
        }
        // The proxy never guesses the type of a response. So only `autodetect=false` is accepted silently,
        // and other forms cause a warning.
        "contenttype" => {
            let label = options.any_label;
            if options.is_empty() {
                options.warnings.push(describe_ineffective(label));
            }
            options.ignore_flag("autodetect", /* fixed */ false);
            return Ok(None);
        }
        _ => return Err(describe_unsupported(options.any_label)),
    }))
}

fn read_replacement(options: &mut Options<'_>) -> Result<Replacement, LabelProblem> {
    Ok(Replacement {
        regex: options.require("regex", check_regex)?,
        text: options.parse("replacement", parse_text)?.unwrap_or_default(),
    })
}

/// Returns `None` if `average` is missing or 0, which means no limit. The default period is 1000
/// milliseconds.
fn read_rate_limit(options: &mut Options<'_>) -> Result<Option<Step>, LabelProblem> {
    let period = options.parse("period", parse_duration)?.filter(|period| *period > 0).unwrap_or(1000);
    let burst = options.parse("burst", parse_number)?.unwrap_or(1).max(1);
    let average = options.parse("average", parse_number)?.filter(|average| *average > 0);
    Ok(average.map(|average| Step::RateLimit { average, period, burst }))
}

fn read_request_group(options: &mut Options<'_>) -> Result<RequestGroup, LabelProblem> {
    if let Some(name) = options.parse("requestheadername", parse_header_name)? {
        return Ok(RequestGroup::Header(name));
    }
    // Any `ipstrategy` groups the requests by client. Its details are ignored, because the proxy's setting
    // `--trusted-proxies` decides which address is the client's.
    Ok(if options.take_prefixed("ipstrategy").is_empty() { RequestGroup::Host } else { RequestGroup::Client })
}

fn read_error_pages(options: &mut Options<'_>) -> Result<ErrorPages, LabelProblem> {
    let mut rewrites = Vec::new();
    // These labels have the form `statusrewrites.500-599=503`.
    for (range, mut target) in options.take_groups("statusrewrites.") {
        rewrites.push(target.require("", |status| Ok((parse_statuses(&range)?, parse_status(status)?)))?);
    }
    let query = options.parse("query", |query| {
        if query.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(query.trim_start_matches('/').to_owned())
        } else {
            Err(anyhow!("it has a character that must be encoded"))
        }
    })?;
    Ok(ErrorPages {
        statuses: options.require_list("status", parse_statuses)?,
        rewrites,
        query: format!("/{}", query.unwrap_or_default()),
        backend: Backend {
            name: options.require("service", |name| Ok(strip_provider(name)))?,
            ..Backend::default()
        },
    })
}

/// Parses `404` or `500-599`.
fn parse_statuses(text: &str) -> Result<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Ok((parse_status(first)?, parse_status(last)?))
}

fn parse_status(text: &str) -> Result<u16> {
    let status = text.trim().parse().ok().filter(|status| (200..1000).contains(status));
    status.with_context(|| format!("{text:.40?} is no status of a response"))
}

fn read_basic_auth(options: &mut Options<'_>) -> Result<BasicAuth, LabelProblem> {
    let path = options.parse("usersfile", parse_text)?;
    Ok(BasicAuth {
        users: read_users(options, path.is_some())?,
        users_file: path.map(|path| UsersFile { path, ..UsersFile::default() }),
        password_digest: None,
        realm: options.parse("realm", parse_header_value)?.unwrap_or_else(|| "wharf".to_owned()),
        removes_header: options.parse_flag("removeheader")?,
        user_header: options.parse("headerfield", parse_header_name)?,
    })
}

/// Returns the users in a file of `htpasswd`, or for each invalid line its problem.
pub fn parse_users_file(text: &str) -> impl Iterator<Item = Result<(String, String)>> {
    let lines =
        text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    // The file may by mistake be some other secret, so the error quotes nothing of the line.
    lines.map(|(line, number): (&str, usize)| {
        parse_user(line).map_err(|_| anyhow!("line {number} is no name with a hash of MD5, SHA-1 or bcrypt"))
    })
}

/// Reads the users of `basicauth`. An invalid entry locks out only its own user, unless no valid entry
/// remains.
fn read_users(options: &mut Options<'_>, has_file: bool) -> Result<Vec<(String, String)>, LabelProblem> {
    let label = options.find_label("users").unwrap_or(options.any_label);
    // A copy is parsed, so that the labels are still there for the error below.
    let parsed = options.clone().parse_list("users", |text| Ok(parse_user(text)))?;
    if !has_file && !parsed.iter().any(Result::is_ok) {
        // This fails with the reason why the list is unusable.
        return options.require_list("users", parse_user);
    }
    // This only marks the labels as read.
    options.parse_list("users", parse_text)?;
    let mut users = Vec::new();
    for user in parsed {
        match user {
            Ok(user) => users.push(user),
            Err(cause) => options.warnings.push(LabelProblem::new(
                label,
                format!("has an invalid user: {cause:#}"),
                "only the other users can log in",
            )),
        }
    }
    Ok(users)
}

/// Parses `name:hash`. Errors do not repeat the text, which may be a password.
fn parse_user(text: &str) -> Result<(String, String)> {
    let (name, hash) = text.split_once(':').context("a user is not written as name:hash")?;
    // The formats of htpasswd: `$apr1$SALT$DIGEST` (MD5), `$2y$COST$DIGEST` (bcrypt) and `{SHA}DIGEST`.
    let is_known = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "apr1" | "1", salt, digest] => salt.len() <= 8 && digest.len() == 22,
        ["", "2a" | "2b" | "2x" | "2y", cost, _]
            if cost.parse().is_ok_and(|cost: u32| cost > MAX_BCRYPT_COST) =>
        {
            bail!("the hash of {name:.40?} has a higher cost than {MAX_BCRYPT_COST}");
        }
        ["", "2a" | "2b" | "2x" | "2y", cost, digest] => cost.len() == 2 && digest.len() == 53,
        [only] => only.starts_with("{SHA}") && only.len() == 33,
        _ => false,
    };
    ensure!(
        is_known,
        "{name:.40?} has no hash of htpasswd with MD5, SHA-1 or bcrypt; in Compose files, write each $ as $$"
    );
    Ok((name.to_owned(), hash.to_owned()))
}

fn read_forward_auth(options: &mut Options<'_>) -> Result<ForwardAuth, LabelProblem> {
    let AuthServerUrl { scheme, authority, port, path } = options.require("address", parse_url)?;
    // These options cannot change anything: `--trusted-proxies` decides whose forwarding headers are trusted,
    // the response is streamed and keeps its `Location`, and certificates of tasks are never verified.
    options.ignore(&["trustforwardheader", "maxresponsebodysize"]);
    for key in ["tls.insecureskipverify", "preservelocationheader"] {
        options.ignore_flag(key, /* fixed */ true);
        options.warn(key);
    }
    Ok(ForwardAuth {
        authority,
        path,
        pool: Pool { port: Port::Fixed(port), scheme, ..Pool::default() },
        request_headers: options.parse_list("authrequestheaders", parse_header_name)?,
        response_headers: options.parse_list("authresponseheaders", parse_header_name)?,
        response_header_regex: options
            .parse("authresponseheadersregex", |regex| check_regex(&format!("(?i){regex}")))?,
        response_cookies: options.parse_list("addauthcookiestoresponse", parse_token)?,
    })
}

/// Address of the server that `forwardauth` asks.
struct AuthServerUrl {
    scheme: Scheme,
    /// Host with the port as written, in lower case.
    authority: String,
    port: u16,
    /// Path with the query.
    path: String,
}

fn parse_url(text: &str) -> Result<AuthServerUrl> {
    let (scheme, rest) = text.split_once("://").context("it is no URL such as http://auth:9091/verify")?;
    let scheme = parse_scheme(scheme)?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    if authority.contains('@') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        bail!("the URL has a user, or a character that must be encoded");
    }
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) => (host, parse_port(port)?),
        None => (authority, if scheme == Scheme::Https { 443 } else { 80 }),
    };
    parse_host(host)?;
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    Ok(AuthServerUrl { scheme, authority: authority.to_ascii_lowercase(), port, path })
}
