use super::*;

/// Parses a time such as `2026-03-08T07:00Z`.
fn at(text: &str) -> Timestamp {
    let full = text.replace('Z', ":00Z");
    humantime::parse_rfc3339(&full).unwrap().into()
}

fn recurrence(expression: &str, zone: &str) -> Recurrence {
    Recurrence::cron(expression, zone).unwrap()
}

/// Returns the runs after one time and up to another one.
fn runs(recurrence: &Recurrence, after: &str, until: &str) -> Vec<String> {
    let runs = std::iter::successors(recurrence.next_after(at(after)), |run| recurrence.next_after(*run));
    runs.take_while(|run| *run <= at(until)).map(|run| run.to_string().replace(":00.000Z", "Z")).collect()
}

#[test]
fn invalid_expressions_are_rejected_with_a_reason() {
    for (junk, part) in [
        ("", "found 0"),
        ("* * * *", "found 4"),
        ("0 0 1 1 * 2027", "found 6"),
        ("0 0 30 2 *", "never"),
        ("0 0 31 4 *", "never"),
        ("0 0 31 2,4,6 *", "never"),
        ("*/0 * * * *", "1 to 59"),
        ("1/0 * * * *", "step"),
        ("5/10 * * * *", "\"5-59/10\""),
        ("*/60 * * * *", "1 to 59"),
        ("60 * * * *", "0 to 59"),
        ("* 24 * * *", "0 to 23"),
        ("* * 0 * *", "1 to 31"),
        ("* * * 13 *", "1 to 12"),
        ("* * * * 8", "0 to 7"),
        ("5-1 * * * *", "ends before"),
        ("* * * * FRI-MON", "ends before"),
        ("-1 * * * *", "not a minute"),
        ("+1 * * * *", "not a minute"),
        ("1, * * * *", "not a minute"),
        ("1-2-3 * * * *", "not a minute"),
        ("* * L * *", "day of the month"),
        ("* * ? * *", "day of the month"),
        ("* * * FOO *", "FEB"),
        ("@reboot", "@hourly"),
        ("99999999999 * * * *", "not a minute"),
    ] {
        let problem = Cron::parse(junk).unwrap_err();
        assert!(problem.contains(part), "{junk:?}: {problem}");
    }
    let long = format!("{}1 * * * *", "1,".repeat(5_000));
    assert!(Recurrence::cron(&long, "UTC").unwrap_err().to_string().len() < 200);
}

#[test]
fn intervals_are_bounded() {
    for bad in [Duration::ZERO, Duration::from_nanos(1), Duration::from_millis(999), Duration::MAX] {
        assert_eq!(Recurrence::every(bad), Err(RecurrenceError::Interval(bad)));
    }
    assert!(Recurrence::every(Duration::from_nanos(1_000_000_001)).is_err());
    assert!(Recurrence::every(Duration::from_millis(1500)).is_ok());
}

#[test]
fn an_interval_runs_at_its_multiples() {
    let recurrence = Recurrence::every(Duration::from_secs(7)).unwrap();
    let next = |millis| recurrence.next_after(Timestamp::from_millis(millis)).map(Timestamp::as_millis);
    assert_eq!((next(0), next(6_999), next(7_000), next(-1)), (Some(7_000), Some(7_000), Some(14_000), Some(0)));
    assert_eq!(next(i64::MAX), None);
}

#[test]
fn the_next_leap_day_is_found() {
    let next = |expression, after| recurrence(expression, "UTC").next_after(at(after)).unwrap();
    assert_eq!(next("0 0 29 2 *", "2026-08-01T00:00Z"), at("2028-02-29T00:00Z"));
    assert_eq!(next("0 0 29 2 *", "2096-03-01T00:00Z"), at("2104-02-29T00:00Z"), "1900 and 2100 have none");
    // Both day fields must match, because one starts with `*`: a 29 February on a weekend.
    assert_eq!(next("0 0 29 2 */6", "2072-01-01T00:00Z"), at("2076-02-29T00:00Z"));
}

#[test]
fn the_common_cron_syntax_is_supported() {
    let same = |a: &str, b: &str| assert_eq!(Cron::parse(a), Cron::parse(b), "{a} {b}");
    same("@daily", "0 0 * * *");
    same(" @Weekly ", "0 0 * * 7");
    same("0 0 * JAN-mar SUN", "0 0 * 1-3 0");
    same("0 0 * * SAT-SUN", "0 0 * * 0,6");
    same("0 0 * * SUN-SUN", "0 0 * * 0");
    same("0 0 * * 0-SUN", "0 0 * * 0");
    same("0 0 * * 7-SUN", "0 0 * * 0");
    same("0 0 * * 0-7", "0 0 * * *");
    same("0 0 * * 5-7", "0 0 * * 0,5,6");
    same("*/20 * * * *", "0,20,40 * * * *");
    same("10-30/10 0-23/12 * * *", "10,20,30 0,12 * * *");
    same("0 0 * * 1-7", "0 0 * * *");
}

#[test]
fn either_day_field_is_enough_when_both_restrict() {
    let first_or_monday = recurrence("0 0 1 * MON", "UTC");
    let expected = [
        "2026-06-01T00:00Z",
        "2026-06-08T00:00Z",
        "2026-06-15T00:00Z",
        "2026-06-22T00:00Z",
        "2026-06-29T00:00Z",
        "2026-07-01T00:00Z",
    ];
    assert_eq!(runs(&first_or_monday, "2026-05-31T00:00Z", "2026-07-01T00:00Z"), expected);
}

#[cfg(feature = "time-zones")]
mod zones {
    use super::*;

    const NEW_YORK: &str = "America/New_York";

    #[test]
    fn a_skipped_time_runs_at_the_moment_of_the_change() {
        let half_past_two = recurrence("30 2 * * *", NEW_YORK);
        let expected = ["2026-03-08T07:00Z", "2026-03-09T06:30Z"];
        assert_eq!(runs(&half_past_two, "2026-03-07T12:00Z", "2026-03-09T12:00Z"), expected);
        let several = recurrence("*/15 2 * * *", NEW_YORK);
        assert_eq!(runs(&several, "2026-03-07T12:00Z", "2026-03-08T12:00Z"), ["2026-03-08T07:00Z"], "once for all");
        let also_at_the_change = recurrence("0,30 2,3 * * *", NEW_YORK);
        let expected = ["2026-03-08T07:00Z", "2026-03-08T07:30Z"];
        assert_eq!(runs(&also_at_the_change, "2026-03-07T12:00Z", "2026-03-08T12:00Z"), expected);
    }

    #[test]
    fn a_skipped_time_is_due_at_the_moment_of_the_change() {
        let change = at("2026-03-08T07:00Z");
        assert_eq!(last_run(&recurrence("30 2 * * *", NEW_YORK), change), change);
    }

    #[test]
    fn a_repeated_time_runs_once() {
        let half_past_one = recurrence("30 1 * * *", NEW_YORK);
        let expected = ["2026-11-01T05:30Z", "2026-11-02T06:30Z"];
        assert_eq!(runs(&half_past_one, "2026-10-31T12:00Z", "2026-11-02T12:00Z"), expected);
        // The same if the search starts within the repeated hour.
        assert_eq!(half_past_one.next_after(at("2026-11-01T06:10Z")), Some(at("2026-11-02T06:30Z")));
    }

    #[test]
    fn an_hourly_schedule_ignores_the_change() {
        let half_hours = recurrence("*/30 * * * *", NEW_YORK);
        let expected = ["2026-11-01T05:00Z", "2026-11-01T05:30Z", "2026-11-01T06:00Z", "2026-11-01T06:30Z"];
        assert_eq!(runs(&half_hours, "2026-11-01T04:59Z", "2026-11-01T06:59Z"), expected);
        let quarter_past = recurrence("15 * * * *", NEW_YORK);
        let expected = ["2026-03-08T06:15Z", "2026-03-08T07:15Z"];
        assert_eq!(runs(&quarter_past, "2026-03-08T06:00Z", "2026-03-08T08:00Z"), expected);
    }

    #[test]
    fn a_shift_of_half_an_hour() {
        let quarter_past_two = recurrence("15 2 * * *", "Australia/Lord_Howe");
        // The clocks change from 02:00 (+10:30) to 02:30 (+11:00).
        let expected = ["2026-10-02T15:45Z", "2026-10-03T15:30Z", "2026-10-04T15:15Z"];
        assert_eq!(runs(&quarter_past_two, "2026-10-02T12:00Z", "2026-10-05T12:00Z"), expected);
        // The clocks change back from 02:00 (+11:00) to 01:30 (+10:30).
        let quarter_to_two = recurrence("45 1 * * *", "Australia/Lord_Howe");
        let expected = ["2026-04-04T14:45Z", "2026-04-05T15:15Z"];
        assert_eq!(runs(&quarter_to_two, "2026-04-04T12:00Z", "2026-04-05T18:00Z"), expected);
    }

    #[test]
    fn berlin_in_both_directions() {
        let half_past_two = recurrence("30 2 * * *", "Europe/Berlin");
        let expected = ["2026-03-28T01:30Z", "2026-03-29T01:00Z", "2026-03-30T00:30Z"];
        assert_eq!(runs(&half_past_two, "2026-03-28T00:00Z", "2026-03-30T12:00Z"), expected);
        let expected = ["2026-10-24T00:30Z", "2026-10-25T00:30Z", "2026-10-26T01:30Z"];
        assert_eq!(runs(&half_past_two, "2026-10-24T00:00Z", "2026-10-26T12:00Z"), expected);
    }

    #[test]
    fn a_skipped_midnight() {
        // The clocks in Sao Paulo changed from 24:00 to 01:00 on 3 November 2018, and from 24:00 to 23:00 on
        // 16 February 2019.
        let midnight = recurrence("0 0 * * *", "America/Sao_Paulo");
        let expected = ["2018-11-03T03:00Z", "2018-11-04T03:00Z", "2018-11-05T02:00Z"];
        assert_eq!(runs(&midnight, "2018-11-03T00:00Z", "2018-11-05T12:00Z"), expected);
        let late = recurrence("30 23 * * *", "America/Sao_Paulo");
        let expected = ["2019-02-16T01:30Z", "2019-02-17T01:30Z", "2019-02-18T02:30Z"];
        assert_eq!(runs(&late, "2019-02-16T00:00Z", "2019-02-18T12:00Z"), expected);
        assert_eq!(
            runs(&midnight, "2019-02-16T12:00Z", "2019-02-18T12:00Z"),
            ["2019-02-17T03:00Z", "2019-02-18T03:00Z"]
        );
    }

    #[test]
    fn a_skipped_day() {
        // Apia skipped 30 December 2011.
        let noon = recurrence("0 12 * * *", "Pacific/Apia");
        let expected = ["2011-12-29T22:00Z", "2011-12-30T10:00Z", "2011-12-30T22:00Z"];
        assert_eq!(runs(&noon, "2011-12-29T12:00Z", "2011-12-31T00:00Z"), expected);
    }

    #[test]
    fn a_skipped_time_runs_even_if_the_change_ends_on_another_day() {
        // The clocks in Nuuk change from 23:00 on Saturday to 00:00 on Sunday.
        let saturday_night = recurrence("30 23 * * SAT", "America/Nuuk");
        assert_eq!(runs(&saturday_night, "2026-03-28T12:00Z", "2026-03-30T12:00Z"), ["2026-03-29T01:00Z"]);
    }

    #[test]
    fn a_zone_has_one_stored_name_in_any_case() {
        for (typed, name) in [("utc", "UTC"), ("europe/berlin", "Europe/Berlin")] {
            assert_eq!(recurrence("0 3 * * *", typed).timing(), recurrence("0 3 * * *", name).timing());
        }
    }

    #[test]
    fn unknown_zones_are_rejected_with_a_suggestion() {
        for (name, meant) in [("Europe/Berln", "Europe/Berlin"), ("Mars", "IANA")] {
            let error = Recurrence::cron("* * * * *", name).unwrap_err().to_string();
            assert!(error.contains(meant), "{error}");
        }
        assert!(Recurrence::zones().any(|zone| zone == "UTC") && Recurrence::zones().count() > 400);
    }

    /// Returns the local time at each minute from one time on, in seconds.
    fn shown(zone: &jiff::tz::TimeZone, from: i64, minutes: i64) -> Vec<i64> {
        let at = |minute| jiff::Timestamp::from_second(from + minute * 60).unwrap();
        (0..minutes).map(|minute| from + minute * 60 + i64::from(zone.to_offset(at(minute)).seconds())).collect()
    }

    /// Finds the runs by definition: checks the local time at each minute, and all local times before it.
    fn by_definition(cron: &Cron, from: i64, shown: &[i64]) -> Vec<i64> {
        let once = !cron.every_hour();
        let matches = |local: i64| cron.first_from(local) == Some(local);
        let fires = |place: usize| {
            let now = shown[place];
            let before = shown[place.saturating_sub(1)];
            let again = shown[..place].contains(&now);
            let left_out = (before + 60..now).step_by(60).any(matches);
            if once { matches(now) && !again || left_out } else { matches(now) }
        };
        let found = (1..shown.len()).filter(|&place| fires(place));
        found.map(|place| from + i64::try_from(place).unwrap() * 60).collect()
    }

    #[test]
    fn the_search_agrees_with_a_check_of_each_minute() {
        let days = [
            "2026-03-07",
            "2026-10-31",
            "2026-03-28",
            "2026-10-24",
            "2026-10-03",
            "2026-04-04",
            "2018-11-03",
            "2019-02-16",
        ];
        let zones = [NEW_YORK, "Europe/Berlin", "Australia/Lord_Howe", "America/Sao_Paulo", "Asia/Kolkata"];
        let expressions =
            ["30 2 * * *", "*/7 * * * *", "0 */6 * * *", "10,50 0-3 * * *", "59 23 * * *", "0 0 * * *", "* 1,2 * * *"];
        for zone in zones {
            let known = jiff::tz::TimeZoneDatabase::bundled().get(zone).unwrap();
            for day in days {
                let from = at(&format!("{day}T12:00Z")).as_millis() / 1000;
                let shown = shown(&known, from, 30 * 60);
                for expression in expressions {
                    let looked = by_definition(&Cron::parse(expression).unwrap(), from, &shown);
                    let recurrence = recurrence(expression, zone);
                    let next = |run: &Timestamp| recurrence.next_after(*run);
                    let runs = std::iter::successors(next(&Timestamp::from_millis(from * 1000)), next);
                    let found = runs.map(|run| run.as_millis() / 1000).take_while(|at| *at < from + 30 * 3600);
                    assert_eq!(found.collect::<Vec<_>>(), looked, "{expression} in {zone} from {day}");
                }
            }
        }
    }
}

#[test]
fn the_last_run_is_found_however_long_ago_it_was() {
    let now = at("2026-05-01T00:00Z");
    assert_eq!(last_run(&recurrence("* * * * *", "UTC"), now), now);
    assert_eq!(last_run(&recurrence("0 0 29 2 *", "UTC"), now), at("2024-02-29T00:00Z"));
    assert_eq!(last_run(&recurrence("0 0 29 2 *", "UTC"), at("1971-01-01T00:00Z")), at("1970-01-01T00:00Z"));
}
