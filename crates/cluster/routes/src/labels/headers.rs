//! Reads the options of Traefik's middleware `headers`: redirects to HTTPS, HSTS, custom and security
//! headers, and CORS.
//!
//! `Options` holds the labels that are not read yet, and each call removes the label that it handles. The
//! caller warns about the rest, so `ignore*` accepts an option silently.

use super::{
    LabelProblem,
    options::{Options, parse_header_value, parse_number},
};
use crate::{
    rule::check_regex,
    step::{Cors, Step},
};

/// Boolean options that set a header of the response to a fixed value: option, header, value.
const FLAGS: [(&str, &str, &str); 3] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
];
/// Options that set a header of the response to their value. They replace the values of [`FLAGS`].
const VALUES: [(&str, &str); 7] = [
    ("customframeoptionsvalue", "x-frame-options"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("contentsecuritypolicy", "content-security-policy"),
    ("contentsecuritypolicyreportonly", "content-security-policy-report-only"),
    ("referrerpolicy", "referrer-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("featurepolicy", "feature-policy"),
];

pub(super) fn read_headers(options: &mut Options<'_>) -> Result<Vec<Step>, LabelProblem> {
    // This option protects a route but is not supported, so it makes the middleware unusable.
    options.refuse("allowedhosts")?;
    let mut steps = Vec::new();
    let is_temporary = options.parse_flag("ssltemporaryredirect")?;
    if options.parse_flag("sslredirect")? || is_temporary {
        steps.push(Step::RedirectScheme {
            scheme: "https".to_owned(),
            port: None,
            is_permanent: !is_temporary,
        });
    }
    // The proxy knows the scheme by itself, and RFC 6797 forbids the header for HSTS without TLS.
    options.ignore_value("sslproxyheaders.x-forwarded-proto", |scheme| scheme == "https");
    options.ignore_flag("forcestsheader", /* fixed */ false);
    // In Traefik, `hostsproxyheaders` only affects `allowedhosts` and `sslhost`.
    options.ignore(&["hostsproxyheaders"]);
    let subdomains = options.parse_flag("stsincludesubdomains")?;
    let preload = options.parse_flag("stspreload")?;
    if let Some(seconds) = options.parse("stsseconds", parse_number::<u64>)?.filter(|seconds| *seconds > 0) {
        let subdomains = if subdomains { "; includeSubDomains" } else { "" };
        let preload = if preload { "; preload" } else { "" };
        steps.push(Step::RequireHttps(format!("max-age={seconds}{subdomains}{preload}")));
    }
    let request = options.take_prefixed("customrequestheaders.").into_headers()?;
    let mut response = options.take_prefixed("customresponseheaders.").into_headers()?;
    for (option, name, value) in FLAGS {
        if options.parse_flag(option)? {
            response.push((name.to_owned(), value.to_owned()));
        }
    }
    for (option, name) in VALUES {
        response.extend(options.parse(option, parse_header_value)?.map(|value| (name.to_owned(), value)));
    }
    if !request.is_empty() {
        steps.push(Step::SetRequestHeaders(request));
    }
    if !response.is_empty() {
        steps.push(Step::SetResponseHeaders(response));
    }
    let cors = read_cors(options)?;
    if cors != Cors::default() {
        steps.push(Step::Cors(Box::new(cors)));
    }
    Ok(steps)
}

fn read_cors(options: &mut Options<'_>) -> Result<Cors, LabelProblem> {
    let mut origins = options.parse_list("accesscontrolalloworiginlist", parse_header_value)?;
    // The first releases of Traefik 2 use this name for the same option.
    origins.extend(options.parse_list("accesscontrolalloworigin", parse_header_value)?);
    let mut cors = Cors {
        origins,
        origin_regexes: options.parse_list("accesscontrolalloworiginlistregex", check_regex)?,
        ..Cors::default()
    };
    // Each option is named like its header, without the hyphens.
    let mut read_header = |name: &str| {
        let values = options.parse_list(&name.replace('-', ""), parse_header_value)?;
        Ok((!values.is_empty()).then(|| (name.to_owned(), values.join(","))))
    };
    for name in ["access-control-allow-headers", "access-control-allow-methods", "access-control-max-age"] {
        cors.preflight_headers.extend(read_header(name)?);
    }
    cors.response_headers.extend(read_header("access-control-expose-headers")?);
    if options.parse_flag("accesscontrolallowcredentials")? {
        let header = ("access-control-allow-credentials".to_owned(), "true".to_owned());
        cors.preflight_headers.push(header.clone());
        cors.response_headers.push(header);
    }
    // `Vary` is not optional, because without it a cache would give one origin the response for another.
    options.ignore(&["addvaryheader"]);
    Ok(cors)
}
