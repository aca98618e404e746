//! Tests of the selection of requests in the access logs of the proxies.

use wharf_proto::{
    proxy_log::{LoggedRequest, RequestFilter},
    v1::{ReadProxyLogRequest, ReadableStacks, StatusRange},
};

const LINE: &str = r#"{"StartUTC": "1970-01-01T00:00:02.000Z", "DownstreamStatus": 502, "Duration": 1500000000,
    "Stack": "shop", "RouterName": "site", "Task": "shop/web.12", "TaskID": "7x"}"#;

#[test]
fn each_filter_and_the_rights_of_the_reader_select_lines() {
    let line: LoggedRequest = serde_json::from_str(LINE).unwrap();
    let selects = |change: &dyn Fn(&mut ReadProxyLogRequest)| {
        let mut request = ReadProxyLogRequest::default();
        change(&mut request);
        RequestFilter::new(&request).selects(&line)
    };
    let by_name = |name: &str| selects(&|request| request.names = vec![name.to_owned()]);
    assert!(
        ["shop", "shop/", "site", "shop/site", "web", "shop/web", "web.12", "7x"].into_iter().all(by_name)
    );
    assert!(!["blog", "site/", "web/", "/", "we", "shop/web.1"].into_iter().any(by_name));
    assert_eq!([2000, 2001].map(|at| selects(&|request| request.since = Some(at))), [true, false]);
    assert_eq!([u64::MAX, 1999].map(|at| selects(&|request| request.until = Some(at))), [true, false]);
    assert_eq!([1500, 1501].map(|time| selects(&|request| request.min_duration = time)), [true, false]);
    let by_status = |first| selects(&|request| request.statuses = vec![StatusRange { first, last: 599 }]);
    assert_eq!([502, 503].map(by_status), [true, false]);
    assert!(!selects(&|request| request.only_problems = true));
    let by_reader = |(stack, created): (&str, u64)| {
        let readable = ReadableStacks { all: false, created: [(stack.to_owned(), created)].into() };
        selects(&|request| request.readable = Some(readable.clone()))
    };
    assert_eq!([("shop", 2000), ("shop", 2001), ("blog", 0)].map(by_reader), [true, false, false]);
}
