use std::collections::BTreeMap;
use std::time::Duration;

use dtq_core::types::{Resolution, Timestamp};
use dtq_runtime::admin::outcomes::resolutions;

use super::*;

/// Judges intervals such as `3/200`, which has 3 failures in 200 attempts of version 0. `v1:` before one is another
/// version, `+` joins those of one interval, and `x6` repeats it.
fn verdict(intervals: &str) -> String {
    let repeated = intervals.split(' ').flat_map(|text| {
        let (text, times) = text.split_once('x').unwrap_or((text, "1"));
        std::iter::repeat_n(text, times.parse().unwrap())
    });
    let mut all = Vec::new();
    for (interval, text) in repeated.enumerate() {
        all.extend(text.split('+').map(|text| {
            let (version, text) = text.split_once(':').unwrap_or(("v0", text));
            let (failures, attempts) = text.split_once('/').unwrap();
            let tally = Tally { attempts: attempts.parse().unwrap(), failures: failures.parse().unwrap() };
            Attempts { interval, version: version[1..].parse().ok(), tally }
        }));
    }
    match judge(&all) {
        None => "calm".into(),
        Some(Outage { version: Some(version), .. }) => format!("v{version}"),
        Some(Outage { intervals, is_over, .. }) => {
            format!("{} {intervals:?}", if is_over { "over" } else { "failing" })
        }
    }
}

#[test]
fn the_rule_decides_these_cases() {
    for (case, intervals, expected) in [
        ("steady declines", "4/100x50", "calm"),
        ("a high but steady share", "30/100x50", "calm"),
        ("a small rise in a busy task", "4000/100000x5 6000/100000", "calm"),
        ("a rare error in a busy task", "0/100000x5 50/100000", "calm"),
        ("a few failures with little traffic", "6/26", "calm"),
        ("five failures of a new task", "1/1x5", "calm"),
        ("six failures of a new task", "1/1x6", "failing 0..6"),
        ("three failures of a task that never fails", "0/1000 1/1x3", "failing 1..4"),
        ("a task that has never worked", "99/100x50", "failing 0..50"),
        ("an outage", "4/100x50 12/12", "failing 50..51"),
        ("a partial outage", "4/100x50 30/100x2", "failing 50..52"),
        ("one success after an outage", "4/100x50 50/50 0/1", "failing 50..51"),
        ("several successes after an outage", "4/100x50 50/50 0/5", "over 50..51"),
        ("the usual share after an outage", "4/100x50 100/100x5 4/100x9", "over 50..55"),
        ("a small outage after a large one", "4/100x50 100/100x20 4/100x5 30/100x2", "failing 75..77"),
        ("a version that breaks the task", "4/100x50 v1:10/10", "v1"),
        ("a version that breaks some calls", "4/100x50 v1:30/100x5", "v1"),
        ("a canary that breaks the task", "4/100x50 4/100+v1:2/2x5", "v1"),
        ("a fix that works", "4/100x50 v1:50/50 v2:1/20", "v1"),
        ("a fix that does not work", "4/100x50 v1:50/50 v2:5/5", "v2"),
        ("a version that fails less", "8/200 v1:1/4 v1:4/496", "calm"),
        ("an old version that fails more", "20/100x50 v1:0/100x50", "calm"),
        ("an outage after a version has worked", "4/100x50 v1:0/10 v1:20/20", "failing 51..52"),
        ("an outage during a deployment", "4/100x50 20/20+v1:20/20", "failing 50..51"),
        ("an outage after a rollback", "4/100x50 v1:4/100 20/20", "failing 51..52"),
        ("an outage long after a bad version", "4/100x50 v1:50/50 4/100x9 20/20", "failing 60..61"),
        ("a version that adds a broken task", "v1:10/10", "failing 0..1"),
        ("an unknown version", "4/100x50 v?:10/10", "failing 50..51"),
    ] {
        assert_eq!(verdict(intervals), expected, "{case}");
    }
}

const DAY: Duration = Duration::from_hours(24);

/// One task name, and the series that its workers report.
#[derive(Clone)]
struct Service {
    random: fastrand::Rng,
    per_day: f64,
    declines: f64,
    now: Timestamp,
    version: usize,
    /// How many attempts the version has made.
    age: u64,
    series: BTreeMap<&'static str, BTreeMap<(Timestamp, usize), Tally>>,
}

impl Service {
    fn next_arrival(&mut self) -> Timestamp {
        self.now.plus(DAY.mul_f64(-(1.0 - self.random.f64()).ln() / self.per_day))
    }

    /// Workers report every ten seconds.
    fn report(&mut self, version: usize, tally: Tally) {
        let [fine, ..] = Resolution::OF_OUTCOMES;
        let at = fine.interval_start(self.now, 0).plus(fine.interval);
        for span in Resolution::OF_OUTCOMES {
            let point = self.series.entry(span.name).or_default().entry((span.interval_start(at, 0), version));
            point.and_modify(|sum| *sum = *sum + tally).or_insert(tally);
        }
    }

    fn attempt(&mut self, version: usize, is_broken: bool) {
        let fails = is_broken || self.random.f64() < self.declines;
        self.report(version, Tally { attempts: 1, failures: fails.into() });
    }

    /// Runs without a fault, and with about one deployment a day.
    fn run_for(&mut self, time: Duration) {
        let end = self.now.plus(time);
        loop {
            self.now = self.next_arrival().min(end);
            if self.now == end {
                return;
            } else if self.random.f64() * self.per_day < 1.0 {
                (self.version, self.age) = (self.version + 1, 0);
            }
            self.age += 1;
            self.attempt(self.version, false);
        }
    }

    /// Lets a share of the attempts fail on a version, for a minute or ten of them, whichever takes longer.
    fn break_down(mut self, version: usize, share: f64) -> Option<Outage> {
        let (mut deadline, mut broken) = (self.now.plus(Duration::from_mins(1)), 0);
        loop {
            let next = self.next_arrival();
            if broken >= 10 && next > deadline {
                self.now = deadline;
                return self.look().filter(|outage| !outage.is_over);
            }
            (self.now, deadline) = (next, deadline.max(next));
            let is_broken = self.random.f64() < share;
            broken += u32::from(is_broken);
            self.attempt(if is_broken { version } else { self.version }, is_broken);
        }
    }

    fn look(&self) -> Option<Outage> {
        let (mut all, mut latest, mut interval) = (Vec::new(), None, 0);
        for (span, part) in resolutions(self.now) {
            let points =
                self.series.get(span.name).into_iter().flat_map(|own| own.range((part.start, 0)..(part.end, 0)));
            for (&(at, version), &tally) in points.filter(|((at, _), _)| *at <= self.now) {
                interval += usize::from(latest.replace(at).is_some_and(|earlier| earlier != at));
                all.push(Attempts { interval, version: Some(version), tally });
            }
        }
        judge(&all)
    }
}

#[test]
fn a_thousand_days_have_few_false_alarms_and_no_missed_outage() {
    // Each look sees every outage that has ended since, and the finest series reaches back 20 minutes.
    const LOOKS: u32 = 72;
    let (mut false_alarms, mut unnamed_versions) = (0, 0);
    for seed in 0..1000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (per_day, declines) = (10.0 * 10_000_f64.powf(random.f64()), 0.1 * random.f64());
        let now = Timestamp::from_millis(random.i64(1_000_000_000_000..2_000_000_000_000));
        // No history is the hardest case. More of it than this changes nothing, and would only take time.
        let history = DAY.mul_f64((10_000.0 / per_day).min(6.0)) * random.u32(0..2);
        let mut service = Service { random, per_day, declines, now, version: 0, age: 0, series: BTreeMap::new() };
        service.run_for(history);
        let has_alarm = (0..LOOKS).any(|_| {
            service.run_for(DAY / LOOKS);
            service.look().is_some()
        });
        if has_alarm {
            false_alarms += 1;
            continue;
        }

        let case = format!("seed {seed}: {per_day:.0} a day, of which {declines:.3} are declines");
        let outage = service.clone().break_down(service.version, 1.0).expect(&case);
        assert!(outage.version.is_none() || service.age < 10, "{case}");
        // A canary must get its ten attempts within the week that is stored.
        for share in [1.0, (10.0 / per_day).clamp(0.05, 0.5)] {
            let outage = service.clone().break_down(service.version + 1, share).expect(&case);
            assert!(outage.version.is_none_or(|version| version == service.version + 1), "{case}");
            unnamed_versions += u32::from(outage.version.is_none());
        }
    }
    assert!(false_alarms <= 10, "{false_alarms} days had a false alarm");
    assert!(unnamed_versions <= 10, "{unnamed_versions} of 2,000 outages did not name their version");
    println!("false alarms: {false_alarms}; versions that were red, but not named: {unnamed_versions}");
}
