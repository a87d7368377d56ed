//! Stores the progress, log lines and checkpoints of running attempts.

use std::vec::IntoIter;

use dtq_core::store::{Report, Result};
use dtq_core::types::{Fraction, LogLine, NonExhaustive, Progress, Record, Timestamp};
use redis::{Cmd, Value};

use super::calls::{self, Call, Item};
use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::{RedisStore, reply};

const OPERATION: &str = "report";

pub(super) async fn report(store: &RedisStore, reports: &[Report]) -> Result<Vec<bool>> {
    let mut answers = vec![false; reports.len()];
    let items = reports.iter().enumerate().filter_map(|(index, report)| {
        Token::of(&report.lease)?;
        Some(Item { index, queue: report.lease.task_id.queue(), once: None, bytes: 0 })
    });
    for Call { queue, items, .. } in calls::split(items) {
        let mut call = LIBRARY.report.call(&store.keys.root(queue));
        items.iter().for_each(|&index| write(&mut call, &reports[index]));
        let answer = store.router.call(OPERATION, &LIBRARY.report, &call).await?;
        let kept = reply::list(answer).filter(|answers| answers.len() == items.len());
        let kept = kept.ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))?;
        items.iter().zip(kept).for_each(|(&index, kept)| answers[index] = matches!(kept, Value::Int(1)));
    }
    Ok(answers)
}

fn write(call: &mut Cmd, report: &Report) {
    let Some(token) = Token::of(&report.lease) else { return };
    call.arg(token.entry).arg(token.task).arg(token.worker).arg(token.attempt);
    match &report.progress {
        Some((done, message)) => call.arg(format!("{} {message}", done.millionths())),
        None => call.arg(""),
    };
    match &report.checkpoint {
        // The prefix distinguishes an empty checkpoint from no checkpoint.
        Some(checkpoint) => call.arg([b"=", &checkpoint[..]].concat()),
        None => call.arg(""),
    };
    call.arg(report.first_line).arg(report.lines.len()).arg(&report.lines);
}

/// Adds a task's reported data and log lines to its record.
pub(super) fn read_into(mut record: Record, notes: Value, log: Value) -> Option<Record> {
    let mut fields = flat(notes)?;
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        match reply::text(name)?.as_str() {
            "progress" => record.progress = Some(progress(&reply::text(value)?)?),
            "checkpoint" => record.checkpoint = reply::bytes(value),
            // The number of lines, or a field of a newer version.
            _ => {}
        }
    }
    record.log = reply::list_or_nil(log)?.into_iter().map(|text| line(&reply::text(text)?)).collect::<Option<_>>()?;
    Some(record)
}

/// Returns the names and values of a hash as one sequence. RESP3 returns them in pairs.
fn flat(hash: Value) -> Option<IntoIter<Value>> {
    match hash {
        Value::Map(pairs) => {
            Some(pairs.into_iter().flat_map(|(name, value)| [name, value]).collect::<Vec<_>>().into_iter())
        }
        hash => Some(reply::list_or_nil(hash)?.into_iter()),
    }
}

fn progress(text: &str) -> Option<Progress> {
    let mut words = text.splitn(4, ' ');
    let attempt = words.next()?.parse().ok()?;
    let at = Timestamp::from_millis(words.next()?.parse().ok()?);
    let done = Fraction::from_millionths(words.next()?.parse().ok()?);
    Some(Progress { done, message: words.next()?.to_owned(), attempt, at, _non_exhaustive: NonExhaustive })
}

fn line(text: &str) -> Option<LogLine> {
    let mut words = text.splitn(3, ' ');
    let at = Timestamp::from_millis(words.next()?.parse().ok()?);
    Some(LogLine {
        at,
        attempt: words.next()?.parse().ok()?,
        text: words.next()?.to_owned(),
        _non_exhaustive: NonExhaustive,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_keep_their_spaces_and_breaks() {
        let it = progress("2 17 250000 a b\nc ").unwrap();
        assert_eq!((it.attempt, it.done, it.message.as_str()), (2, Fraction::new(0.25), "a b\nc "));
        assert_eq!(line("17 3 ").unwrap().text, "");
        assert_eq!(line("17 3  a").unwrap().text, " a");
        assert!(progress("2 17").is_none() && line("x 3 a").is_none());
    }
}
