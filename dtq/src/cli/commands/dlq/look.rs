//! The commands `dlq list` and `dlq group`.

use clap::Args;

use crate::admin::views;
use crate::cli::failure::Done;
use crate::cli::filter::LetterArgs;
use crate::cli::output::{Table, ago, note, number, prose, word};
use crate::cli::session::Session;
use crate::types::DeadLetter;

/// The dead letters to list.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct List {
    #[command(flatten)]
    filter: LetterArgs,

    /// The maximum number of dead letters
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: usize,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl List {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        let mut letters: Vec<DeadLetter> = Vec::new();
        for queue in session.queues_to_list(&self.filter.queue).await? {
            // Reads one more than it shows, to find out whether there are more.
            let limit = self.limit.saturating_add(1) - letters.len();
            let found = self.filter.letters(&session.client, &queue).list(limit).await;
            letters.extend(session.unless_down(&queue, found)?.unwrap_or_default());
            if letters.len() > self.limit {
                break;
            }
        }
        let more = letters.len() > self.limit;
        letters.truncate(self.limit);
        if self.json {
            letters.iter().try_for_each(|letter| session.out.json(&views::DeadLetterView::new(letter)))?;
        } else {
            let now = session.now().await?;
            let mut table = Table::new(&[word("id"), word("task"), number("attempt"), word("failed"), prose("error")]);
            for letter in &letters {
                table.row([
                    (&letter.id).into(),
                    (&letter.task).into(),
                    letter.attempt.into(),
                    ago(letter.at, now).into(),
                    (&letter.failure).into(),
                ]);
            }
            session.out.table(&table, "no dead letter matches")?;
        }
        if let (true, Some(name)) = (letters.is_empty(), &self.filter.task) {
            session.warn_about_task(name).await?;
        }
        if more {
            note(&format!("only the first {} are shown: raise --limit to see more", self.limit));
        }
        Ok(())
    }
}

/// The dead letters to count.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Group {
    #[command(flatten)]
    filter: LetterArgs,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Group {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        let mut table = Table::new(&HEADINGS);
        let now = session.now().await?;
        for queue in session.queues_to_list(&self.filter.queue).await? {
            let found = self.filter.letters(&session.client, &queue).groups().await;
            let Some(found) = session.unless_down(&queue, found)? else { continue };
            for group in &found.groups {
                match self.json {
                    true => session.out.json(&views::ErrorGroupView::new(&queue, group))?,
                    false => table.row([
                        group.count.into(),
                        (&queue).into(),
                        (&group.task).into(),
                        group.kind.as_str().into(),
                        ago(group.last_at, now).into(),
                        (&group.example).into(),
                        (&group.message).into(),
                    ]),
                }
            }
            if found.others > 0 {
                note(&format!("{queue}: {} more in other groups", found.others));
            }
        }
        match self.json {
            true => Ok(()),
            false => session.out.table(&table, "no dead letter matches"),
        }
    }
}

const HEADINGS: [crate::cli::output::Column; 7] =
    [number("count"), word("queue"), word("task"), word("kind"), word("latest"), word("example"), prose("error")];
