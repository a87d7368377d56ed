//! Reports of running tasks: progress, log lines, checkpoints.

use std::time::Duration;

use bytes::Bytes;
use dtq::store::{Report, ReportQuery, Reported, Transition};
use dtq::types::{Delivery, Fraction, Lease, LogLine, Policy, Status, TaskId};
use dtq_tests::{LEASE, RETENTION, World, failure, on_all_stores, task, unknown_id};

const MINUTE: Duration = Duration::from_secs(60);

fn empty(of: &Delivery) -> Report {
    Report {
        lease: of.lease.clone(),
        progress: None,
        lines: Vec::new(),
        offset: 0,
        continues_log: false,
        checkpoint: None,
    }
}

fn progress(of: &Delivery, done: f64, message: &str) -> Report {
    Report { progress: Some((Fraction::new(done), message.to_owned())), ..empty(of) }
}

fn lines(of: &Delivery, offset: u64, lines: &[&str]) -> Report {
    Report { lines: lines.iter().map(|&text| text.into()).collect(), offset, ..empty(of) }
}

async fn read_after(w: &World, id: &TaskId, after: u64) -> Reported {
    w.store().read_reports(id.queue(), vec![ReportQuery { id: id.clone(), after }]).await.unwrap().remove(0)
}

fn checkpoint(of: &Delivery, state: &'static str) -> Report {
    Report { checkpoint: Some(Bytes::from_static(state.as_bytes())), ..empty(of) }
}

async fn send_reports(w: &World, reports: Vec<Report>) -> Vec<bool> {
    w.store().report(reports).await.unwrap()
}

pub(crate) fn texts(log: &[LogLine]) -> Vec<(u32, &str)> {
    log.iter().map(|line| (line.attempt, line.text.as_str())).collect()
}

async fn assert_reports_all(w: &World, of: &Delivery) {
    let record = w.record(&of.lease.task_id).await;
    let latest = record.progress.unwrap_or_else(|| panic!("no progress of a task that is {}", record.status));
    assert_eq!(
        (latest.done, latest.message.as_str(), latest.attempt),
        (Fraction::new(0.5), "half", 1),
        "{}",
        record.status
    );
    assert_eq!(texts(&record.log), [(1, "a line")], "{}", record.status);
    assert_eq!(record.checkpoint.as_deref(), Some(&b"[7]"[..]), "{}", record.status);
}

async fn what_a_running_task_reports_is_in_its_record(w: &World) {
    let held = w.running(task("a")).await;
    let before = w.record(&held.lease.task_id).await;
    assert_eq!((before.progress, before.log, before.checkpoint), (None, vec![], None));
    w.advance(MINUTE);
    w.report_everything(&held).await;
    assert_reports_all(w, &held).await;
    let record = w.record(&held.lease.task_id).await;
    w.assert_passed(record.progress.unwrap().at.since(record.enqueued_at), MINUTE);
    w.assert_passed(record.log[0].at.since(record.enqueued_at), MINUTE);
    assert_eq!(record.status, Status::Running);
}

async fn a_later_word_takes_the_place_of_an_earlier_one(w: &World) {
    let held = w.running(task("a")).await;
    send_reports(w, vec![progress(&held, 0.1, "first"), checkpoint(&held, "1")]).await;
    send_reports(w, vec![progress(&held, 0.2, "second")]).await;
    let record = w.record(&held.lease.task_id).await;
    let latest = record.progress.unwrap();
    assert_eq!((latest.done, latest.message.as_str()), (Fraction::new(0.2), "second"));
    assert_eq!(record.checkpoint.as_deref(), Some(&b"1"[..]), "not touched by a report without one");
    send_reports(w, vec![checkpoint(&held, "2"), checkpoint(&held, "")]).await;
    assert_eq!(w.record(&held.lease.task_id).await.checkpoint.as_deref(), Some(&b""[..]), "an empty one is one");
}

async fn any_text_survives(w: &World) {
    let held = w.running(task("a")).await;
    let nasty = ["", " ", "a\nb\r\n", "nul \0 in it", "é \u{1F600} \u{2028}", "h5:x p9:", "\\n"];
    for (n, text) in nasty.iter().enumerate() {
        let all =
            Report { progress: Some((Fraction::new(1.0), text.to_string())), ..lines(&held, 100 * n as u64, &[text]) };
        send_reports(w, vec![all]).await;
        assert_eq!(w.record(&held.lease.task_id).await.progress.unwrap().message, *text);
    }
    let log = w.record(&held.lease.task_id).await.log;
    assert_eq!(log.iter().map(|line| line.text.as_str()).collect::<Vec<_>>(), nasty);
    let bytes: Vec<u8> = (0..=255).collect();
    send_reports(w, vec![Report { checkpoint: Some(bytes.clone().into()), ..empty(&held) }]).await;
    assert_eq!(w.record(&held.lease.task_id).await.checkpoint.as_deref(), Some(&bytes[..]));
    w.succeed(&held).await;
}

/// Logs the numbers up to `10 * reports`, each padded to `width`.
async fn write_numbers(w: &World, of: &Delivery, reports: u64, width: usize) {
    let mut offset = 0;
    for n in 0..reports {
        let report = Report {
            lines: (n * 10..n * 10 + 10).map(|n| format!("{n:width$}").into()).collect(),
            offset,
            ..empty(of)
        };
        offset = report.written();
        send_reports(w, vec![report]).await;
    }
}

fn numbers(log: &[LogLine]) -> Vec<u64> {
    log.iter().map(|line| line.text.trim().parse().unwrap()).collect()
}

async fn a_record_has_the_latest_lines_and_a_watcher_reads_all(w: &World) {
    let held = w.running(task("a")).await;
    let id = &held.lease.task_id;
    assert_eq!(read_after(w, id, 0).await, Reported::default());
    write_numbers(w, &held, 25, 1).await;
    send_reports(w, vec![progress(&held, 0.5, "half")]).await;
    let (record, all) = (w.record(id).await, read_after(w, id, 0).await);
    assert_eq!(numbers(&all.log), Vec::from_iter(0..250));
    assert_eq!((&all.log[150..], &all.progress), (&record.log[..], &record.progress));
    assert_eq!(all.log.iter().filter(|line| line.is_first).count(), 1);

    for (last_seen, first_read) in [(39, 40), (245, 240), (249, 250)] {
        assert_eq!(read_after(w, id, all.log[last_seen].position).await.log, all.log[first_read..]);
    }
    assert_eq!(read_after(w, id, u64::MAX).await.log, []);
    assert_eq!(read_after(w, &unknown_id(id.queue().as_str()), 0).await, Reported::default());
}

async fn a_log_keeps_its_latest_bytes(w: &World) {
    let held = w.running(task("a")).await;
    // Each line counts as 1 KiB, and a report is deleted as a whole.
    write_numbers(w, &held, 40, 992).await;
    let log = read_after(w, &held.lease.task_id, 0).await.log;
    assert_eq!(numbers(&log), Vec::from_iter(140..400));
    assert_eq!(log[259].position, 400 << 10);
}

async fn a_reply_to_watchers_is_bounded(w: &World) {
    let held = w.running(task("a")).await;
    write_numbers(w, &held, 25, 992).await;
    let id = &held.lease.task_id;
    let queries = (0..100).map(|after| ReportQuery { id: id.clone(), after }).collect();
    let replies = w.store().read_reports(id.queue(), queries).await.unwrap();
    assert!((1..20).contains(&replies.len()) && replies.iter().all(|reply| reply.log.len() == 250));
}

async fn a_report_sent_twice_writes_no_line_twice(w: &World) {
    let held = w.running(task("a")).await;
    let first = lines(&held, 0, &["one", "two"]);
    let second = lines(&held, first.written(), &["three"]);
    // The worker has dropped the lines before this one, because there were too many.
    let third = lines(&held, 1000, &["ten"]);
    for report in [&first, &first, &second, &first, &third, &third] {
        assert_eq!(send_reports(w, vec![report.clone()]).await, [true]);
    }
    let record = w.record(&held.lease.task_id).await;
    assert_eq!(texts(&record.log), [(1, "one"), (1, "two"), (1, "three"), (1, "ten")]);
    assert_eq!(Vec::from_iter(record.log.iter().map(|line| line.position)), [35, 70, 107, 1035]);
}

async fn reports_are_kept_through_every_transition(w: &World) {
    let ways: [(&str, Transition); 3] = [
        ("retry", Transition::Retry { delay: MINUTE, failure: failure("x") }),
        ("snooze", Transition::Snooze { delay: MINUTE }),
        ("release", Transition::Release),
    ];
    for (queue, transition) in ways {
        let held = w.running(task("a").queue(queue)).await;
        assert!(!held.resumes);
        w.report_everything(&held).await;
        w.settle(&held, transition).await;
        assert_reports_all(w, &held).await;
        w.advance(MINUTE);
        let next = w.claim_one_of(queue).await;
        assert!(next.resumes, "{queue}: the next attempt is told that there is a checkpoint");
        assert_reports_all(w, &held).await;
        w.renew(&[&next.lease]).await;
        w.cancel(&held.lease.task_id).await;
        assert_reports_all(w, &held).await;
        w.succeed(&next).await;
        assert_reports_all(w, &held).await;
    }
}

async fn a_reclaimed_task_has_what_the_lost_worker_reported(w: &World) {
    let lost = w.running(task("a")).await;
    w.report_everything(&lost).await;
    w.advance(LEASE * 2);
    let next = w.sweep(1).await.remove(0);
    assert!(next.resumes && next.reclaimed);
    assert_reports_all(w, &lost).await;
    let late = Report { lines: vec!["late".into()], checkpoint: Some("[8]".into()), ..progress(&lost, 0.9, "late") };
    assert_eq!(
        send_reports(w, vec![late, progress(&next, 0.6, "continues"), lines(&next, 0, &["on"])]).await,
        [false, true, true]
    );
    let record = w.record(&lost.lease.task_id).await;
    let latest = record.progress.unwrap();
    assert_eq!((latest.attempt, latest.message.as_str()), (2, "continues"));
    assert_eq!(texts(&record.log), [(1, "a line"), (2, "on")]);
    assert_eq!(record.checkpoint.as_deref(), Some(&b"[7]"[..]));
}

async fn a_redelivered_task_has_its_checkpoint(w: &World) {
    let held = w.running(task("a")).await;
    w.report_everything(&held).await;
    let claim = dtq::store::Claim { owned_leases: Some(vec![]), ..dtq_tests::claim_request(1) };
    let again = w.claim_with(claim).await.deliveries.remove(0);
    assert!(again.resumes);
    w.succeed(&again).await;
}

async fn a_stranger_writes_nothing(w: &World) {
    let held = w.running(task("a")).await;
    let id = held.lease.task_id.clone();
    let strangers = [
        Lease { attempt: 2, ..held.lease.clone() },
        Lease { token: "made up".into(), ..held.lease.clone() },
        Lease { task_id: unknown_id(id.queue().as_str()), ..held.lease.clone() },
        Lease { task_id: unknown_id("never"), ..held.lease.clone() },
    ];
    for lease in strangers {
        let latest = Report { lease, checkpoint: Some("1".into()), ..lines(&held, 0, &["x"]) };
        assert_eq!(send_reports(w, vec![latest]).await, [false]);
    }
    let ended = w.running(task("b").queue("ended")).await;
    w.succeed(&ended).await;
    let before = (w.snapshot(&id).await, w.snapshot(&ended.lease.task_id).await);
    assert_eq!(send_reports(w, vec![progress(&ended, 0.1, "late")]).await, [false]);
    assert_eq!((w.snapshot(&id).await, w.snapshot(&ended.lease.task_id).await), before);
    assert_eq!(before.0.record.unwrap().progress, None);
    assert_eq!(w.store().report(vec![]).await.unwrap(), [false; 0]);
}

async fn reports_of_many_tasks_and_queues_are_answered_in_order(w: &World) {
    let mut held = Vec::new();
    for n in 0..150 {
        held.push(w.running(task("a").queue(["x", "y", "z"][n % 3])).await);
    }
    w.succeed(&held[77]).await;
    let reports = held.iter().enumerate().map(|(n, it)| progress(it, 0.5, &n.to_string())).collect();
    let answers = send_reports(w, reports).await;
    assert_eq!(answers.iter().enumerate().filter(|(_, kept)| !**kept).map(|(n, _)| n).collect::<Vec<_>>(), [77]);
    for (n, it) in held.iter().enumerate().filter(|(n, _)| *n != 77) {
        assert_eq!(w.record(&it.lease.task_id).await.progress.unwrap().message, n.to_string());
    }
}

async fn reports_are_deleted_with_the_record(w: &World) {
    for status in Status::ALL.into_iter().filter(|status| status.is_terminal()) {
        let held = w.running(match status {
            Status::Failed => task("a").no_dead_letter(),
            Status::Expired => task("a").ttl(MINUTE),
            _ => task("a"),
        });
        let held = held.await;
        w.report_everything(&held).await;
        match status {
            Status::Succeeded => w.succeed(&held).await,
            Status::Cancelled => w.drop_task(&held).await,
            Status::Expired => {
                w.snooze(&held, MINUTE * 2).await;
                w.advance(MINUTE * 2);
                assert!(w.claim(1).await.is_empty());
            }
            _ => w.fail(&held).await,
        }
        assert_eq!(w.status(&held.lease.task_id).await, status);
        assert_reports_all(w, &held).await;
        let kept = if status == Status::DeadLettered { Policy::DEAD_LETTER_RETENTION } else { RETENTION };
        w.advance(kept + MINUTE);
        assert_eq!(w.get(&held.lease.task_id).await, None, "{status}");
        assert_eq!(read_after(w, &held.lease.task_id, 0).await, Reported::default(), "{status}");
    }
}

on_all_stores! {
    what_a_running_task_reports_is_in_its_record,
    a_later_word_takes_the_place_of_an_earlier_one,
    any_text_survives,
    a_record_has_the_latest_lines_and_a_watcher_reads_all,
    a_log_keeps_its_latest_bytes,
    a_reply_to_watchers_is_bounded,
    a_report_sent_twice_writes_no_line_twice,
    reports_are_kept_through_every_transition,
    a_reclaimed_task_has_what_the_lost_worker_reported,
    a_redelivered_task_has_its_checkpoint,
    a_stranger_writes_nothing,
    reports_of_many_tasks_and_queues_are_answered_in_order,
    reports_are_deleted_with_the_record,
}
