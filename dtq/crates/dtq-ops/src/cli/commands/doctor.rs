//! The `doctor` command: finds problems and suggests remedies.

use clap::Args;

use crate::cli::error::{CliError, CliResult, exit};
use crate::cli::session::Session;
use crate::diagnostics::doctor;
use crate::diagnostics::doctor::CheckResult;
use crate::diagnostics::finding::Level;

/// Output options.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Doctor {
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    /// Print only problems
    #[arg(long, short)]
    quiet: bool,
}

impl Doctor {
    /// Runs all checks. The exit code is 1 when there is a problem.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let results = doctor::report(&session.client, session.program).await;
        for result in results.iter().filter(|result| !self.quiet || result.level == Level::Problem) {
            self.print(session, result)?;
        }
        let has_problem = results.iter().any(|result| result.level == Level::Problem);
        if has_problem { Err(CliError::silent(exit::FAILURE)) } else { Ok(()) }
    }

    fn print(&self, session: &mut Session, result: &CheckResult) -> CliResult {
        if self.json {
            return session.out.json(result);
        }
        let CheckResult { level, check, message, facts, remedy } = result;
        let label = match level {
            Level::Ok => "ok",
            Level::Note => "note",
            Level::Warning => "warning",
            Level::Problem => "PROBLEM",
        };
        session.out.line(&format!("{label:<7}  {check:<12}  {message}"))?;
        // These lines are aligned with the message.
        for (label, value) in facts {
            session.out.line(&format!("{:23}{label}: {value}", ""))?;
        }
        if let Some(remedy) = remedy {
            session.out.line(&format!("{:23}-> {remedy}", ""))?;
        }
        Ok(())
    }
}
