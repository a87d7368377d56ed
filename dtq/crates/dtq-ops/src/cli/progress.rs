//! Shows the progress of long scans and bulk actions in a terminal.

use std::io::{IsTerminal, Write};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dtq_runtime::admin::Tasks;
use dtq_runtime::admin::scan::Progress;
use tokio::time::{Instant, interval_at};

use crate::text::phrases::{count, number};

/// Work that ends within this time shows no progress.
const QUIET_TIME: Duration = Duration::from_millis(500);

const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work` on a selection. If standard error is a terminal, a line there counts the tasks until the work ends.
pub(super) async fn with_progress<T>(tasks: &Tasks, work: impl Future<Output = T>) -> T {
    let terminal = std::io::stderr();
    if terminal.is_terminal() { show_during(&tasks.progress(), terminal, work).await } else { work.await }
}

async fn show_during<T>(progress: &Progress, terminal: impl Write, work: impl Future<Output = T>) -> T {
    progress.scanned.store(0, Ordering::Relaxed);
    let started = Instant::now();
    let mut refresh = interval_at(started + QUIET_TIME, REFRESH_INTERVAL);
    let mut line = StatusLine { terminal, width: 0 };
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            output = &mut work => return output,
            _ = refresh.tick() => {
                let scanned = count(progress.scanned.load(Ordering::Relaxed), "task");
                let changed = match progress.changed.load(Ordering::Relaxed) {
                    0 => String::new(),
                    changed => format!(", changed {}", number(changed)),
                };
                line.show(&format!("scanned {scanned}{changed} ({}s)", started.elapsed().as_secs()));
            }
        }
    }
}

/// A line of a terminal that is overwritten in place, and erased when it is dropped.
struct StatusLine<W: Write> {
    terminal: W,
    width: usize,
}

impl<W: Write> StatusLine<W> {
    fn show(&mut self, text: &str) {
        self.width = self.width.max(text.len());
        // The command's result does not depend on this line.
        let _ = write!(self.terminal, "\r{text:width$}\r", width = self.width);
    }
}

impl<W: Write> Drop for StatusLine<W> {
    fn drop(&mut self) {
        if self.width > 0 {
            self.show("");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_work_shows_a_line_and_erases_it() {
        let progress = Progress::default();
        let mut shown = Vec::new();
        show_during(&progress, &mut shown, async {}).await;
        assert_eq!(shown, b"");

        let work = async {
            progress.scanned.store(12_000, Ordering::Relaxed);
            progress.changed.store(300, Ordering::Relaxed);
            // Each sleep lets the display refresh, however late the timers are.
            for _ in 0..40 {
                tokio::time::sleep(QUIET_TIME / 20).await;
            }
        };
        show_during(&progress, &mut shown, work).await;
        let shown = String::from_utf8(shown).unwrap();
        assert!(shown.starts_with("\rscanned 12,000 tasks, changed 300 (") && shown.ends_with("     \r"), "{shown:?}");
    }
}
