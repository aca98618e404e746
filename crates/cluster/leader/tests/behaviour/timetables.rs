//! Times at which schedules are due.

use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};
use wharf_model::{Schedule, ids::Timestamp, timetable::Timetable};

fn parse(cron: &str, time_zone: &str) -> Result<Timetable, String> {
    let schedule = Schedule { cron: cron.to_owned(), time_zone: time_zone.to_owned(), ..Schedule::default() };
    Timetable::parse(&schedule).map_err(|error| error.to_string())
}

fn parse_time(text: &str) -> Timestamp {
    Timestamp(text.parse::<jiff::Timestamp>().unwrap().as_millisecond().try_into().unwrap())
}

/// Checks the due times in Berlin that follow the first of `times`.
#[track_caller]
fn assert_times(cron: &str, times: &[&str]) {
    let timetable = parse(cron, "Europe/Berlin").unwrap();
    for pair in times.windows(2) {
        assert_eq!(
            timetable.find_next(parse_time(pair[0])),
            Some(parse_time(pair[1])),
            "{cron} after {}",
            pair[0]
        );
    }
}

#[test]
fn expressions_mean_what_they_do_in_cron_and_in_tools_for_docker() {
    // 2026-01-04 is a Sunday.
    let start = "2026-01-01T12:00:00.5+01";
    assert_times("30 2 * * 7", &[start, "2026-01-04T02:30+01", "2026-01-11T02:30+01"]);
    assert_times("15 0 2 * * 0", &[start, "2026-01-04T02:00:15+01"]);
    assert_times("0 0 3 * mon", &[start, "2026-01-03T00:00+01", "2026-01-05T00:00+01"]);
    assert_times("5/30 * * * ?", &[start, "2026-01-01T12:05+01", "2026-01-01T12:35+01"]);
    assert_times("0 0 29 feb *", &[start, "2028-02-29T00:00+01"]);
    assert_times("@midnight", &[start, "2026-01-02T00:00+01"]);
    assert_times("@hourly", &[start, "2026-01-01T13:00+01"]);
    assert_times("@every 1h30m", &[start, "2026-01-01T12:00Z", "2026-01-01T13:30Z"]);
}

#[test]
fn a_job_at_a_fixed_time_runs_once_on_the_days_when_the_time_changes() {
    assert_times("30 2 * * *", &["2026-03-28T02:30+01", "2026-03-29T03:00+02", "2026-03-30T02:30+02"]);
    assert_times("30 2 * * *", &["2026-10-24T02:30+02", "2026-10-25T02:30+02", "2026-10-26T02:30+01"]);
    assert_times("30 2,14 * * *", &["2026-10-25T02:30+02", "2026-10-25T14:30+01"]);
    // A new leader may look for the next time during the repeated hour.
    assert_times("30 2 * * *", &["2026-10-25T02:10+01", "2026-10-26T02:30+01"]);
}

#[test]
fn an_hourly_job_follows_real_time_when_the_time_changes() {
    assert_times("30 * * * *", &["2026-03-29T01:30+01", "2026-03-29T03:30+02"]);
    assert_times("30 * * * *", &["2026-10-25T01:30+02", "2026-10-25T02:30+02", "2026-10-25T02:30+01"]);
}

#[test]
fn invalid_schedules_are_rejected_with_the_cause() {
    for (cron, zone, cause) in [
        ("* * * *", "", "5 fields"),
        ("0 0 0 1 1 * 2030", "", "5 fields"),
        ("61 * * * *", "", "not a valid schedule"),
        ("0 0 30 2 *", "", "no date"),
        ("@reboot", "", "@reboot"),
        ("@every 500ms", "", "whole seconds"),
        ("@every -5m", "", "whole seconds"),
        ("@daily", "Europe/Bonn", "time zone"),
        ("@daily", "Etc/Unknown", "time zone"),
    ] {
        let error = parse(cron, zone).unwrap_err();
        assert!(error.contains(cause), "{cron}: {error}");
    }
}

#[test]
fn the_last_of_many_missed_times_is_found() {
    let after = parse_time("1990-01-01T00:00Z");
    let until = parse_time("2026-06-01T12:00:00.5Z");
    for (cron, last) in [("* * * * * *", "2026-06-01T12:00Z"), ("* * 3 1 1 *", "2026-01-01T03:59:59Z")] {
        assert_eq!(parse(cron, "").unwrap().find_last(after, until), Some(parse_time(last)));
    }
    assert_eq!(parse("@daily", "").unwrap().find_last(parse_time("2026-06-01T00:00Z"), until), None);
}

proptest! {
    #![proptest_config(Config { cases: 500, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn any_text_is_rejected_or_has_ascending_times(
        cron in r"(([*?]|[0-9]|[0-9]{1,3}|L|MON)([-/,#][0-9L]{0,2}W?)? ){2}((\*|\*|[1-7]([-/,#][0-9L]|[LW])?) ){3,4}|\PC{0,20}",
        after in prop_oneof![0..4_000_000_000_000_u64, any::<u64>()],
    ) {
        if let Ok(timetable) = parse(&cron, "America/Nuuk") {
            prop_assert!(timetable.find_next(Timestamp(after)).is_none_or(|next| next.0 > after));
        }
    }
}
