//! The examples of the README and of the pages under `docs/`, compiled and run as doc tests.

macro_rules! pages {
    ($($name:ident $page:literal)*) => { $(
        #[doc = include_str!(concat!("../../", $page))]
        struct $name;
    )* };
}

pages! {
    Readme "README.md"
    FirstTask "docs/first-task.md"
    WebApplication "docs/web-application.md"
    Testing "docs/testing.md"
    Deployment "docs/deployment.md"
    SendOnce "docs/how-to/send-once.md"
    RunNightly "docs/how-to/run-nightly.md"
    SlowApi "docs/how-to/slow-api.md"
    ImportRows "docs/how-to/import-rows.md"
    CpuBoundWork "docs/how-to/cpu-bound-work.md"
    FindATask "docs/how-to/find-a-task.md"
    Chain "docs/how-to/chain.md"
    Observability "docs/observability.md"
    HttpApi "docs/http.md"
    Dashboard "docs/dashboard.md"
    Workflows "docs/workflows.md"
    Tasks "docs/tasks.md"
    CompilerErrors "docs/compiler-errors.md"
    Cli "docs/cli.md"
    Schedules "docs/schedules.md"
    Workers "docs/workers.md"
    Redis "docs/redis.md"
    Topologies "docs/topologies.md"
    Queues "docs/queues.md"
    Groups "docs/groups.md"
    Batches "docs/batches.md"
    Keys "docs/keys.md"
    Cancellation "docs/cancellation.md"
    Results "docs/results.md"
    Progress "docs/progress.md"
    TimeLimits "docs/time-limits.md"
    DeadLetters "docs/dead-letters.md"
    Audit "docs/audit.md"
    Listing "docs/listing.md"
    Settlement "docs/settlement.md"
}
