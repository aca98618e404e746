//! Fuzz target for the labels of routes, and for what the proxy parses itself: paths, headers of requests,
//! and the PROXY protocol.

use wharf_proxy::{HeaderProgress, normalize_path, parse_proxy_header, repair_frame, repair_head};
use wharf_routes::{
    labels::{Labels, read_labels},
    rule::Rule,
};

/// Reads the bytes as lines with labels, as a path and as a header.
#[allow(clippy::expect_used, reason = "a failed check must stop the fuzzer")]
pub fn check(data: &[u8]) {
    if let Some(HeaderProgress::Incomplete(missing)) = parse_proxy_header(data) {
        assert!((1..=usize::from(u16::MAX)).contains(&missing));
    }
    if let Some(repaired) = repair_head(data) {
        assert_eq!(
            repair_head(&repaired),
            None,
            "a header is repaired again after a pause of its connection"
        );
    }
    if let Some(repaired) = repair_frame(data) {
        assert_eq!(usize::from(u16::from_be_bytes([repaired[1], repaired[2]])) + 9, repaired.len());
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(Some(normal)) = normalize_path(text) {
        let loose = &normal.loose;
        assert!(
            !loose.contains("//") && loose.split('/').all(|segment| segment != "." && segment != ".."),
            "{loose}"
        );
        // The task must read the same path as the rules did.
        match normalize_path(&normal.encoded).expect("a normal path is valid") {
            Some(again) => assert_eq!(again, normal),
            None => assert_eq!([&normal.strict, loose], [&normal.encoded; 2]),
        }
    }
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let labels: Labels = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    // One rule that an agent cannot read would take all routes from it. The table adds three levels.
    let found = read_labels("web", [&labels, &Labels::new()], true);
    for router in found.routers.into_iter().chain(found.barriers) {
        let json = serde_json::to_string(&[[[&router.rule]]]).expect("a rule can be written");
        assert_eq!(
            serde_json::from_str::<[[[Rule; 1]; 1]; 1]>(&json).expect("a written rule can be read"),
            [[[router.rule]]]
        );
    }
}

/// Returns labels of all kinds, paths and headers.
pub fn seeds() -> Vec<Vec<u8>> {
    let labels = r#"wharf.route=a.test:80,http://*.b.test/api
wharf.route.drain=1m30s
traefik.http.routers.a.rule=(Host(`a`, `b`) || HostRegexp(`{n:[a-z]{1,3}}.c`)) && !(Path("/\\") || Query(`a={b}`) && !ClientIP(`::1`))
traefik.http.routers.b.rule=!PathRegexp(`^[\w-.[:alpha:]]{x}\Q+\E(?P<1>\012)(?!a)`) && Host(`https://a.test`)
traefik.http.routers.a.tls.domains[0].sans=*.a.test
traefik.http.routers.a.middlewares[0]=b@docker
traefik.http.services.a.loadbalancer.sticky.cookie.maxage=5
traefik.http.middlewares.a.basicauth.users=a:$apr1$salt$0123456789012345678901
traefik.http.middlewares.b.forwardauth.address=http://auth:1/a?b
traefik.http.middlewares.c.headers.customrequestheaders.X-A=b
traefik.http.middlewares.d.ratelimit.period=5s"#;
    let others: [&[u8]; 7] = [
        b"GET /<a>?b=\"\xe9\" HTTP/1.1\r\nHost: a\r\nB: c\r\n\td\r\n\r\n",
        b"\0\0\x0b\x01\x05\0\0\0\x01\x82\x41\x01a\x04\x04/?\"<\x86",
        b"\0\0\x05\x01\x05\0\0\0\x01\x04\x83\x63\xff\xe7",
        b"/a/./b/../%2e%2e//c%2Fd;e/",
        b"/%C3%A9\\a/.b",
        b"PROXY TCP6 ::1 ::2 1 2\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c123456789012",
    ];
    others.into_iter().chain([labels.as_bytes()]).map(<[u8]>::to_vec).collect()
}
