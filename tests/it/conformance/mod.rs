//! The contract of a store, with one file for each topic.

/// Ends the file of a topic. Lists its checks, and creates a test of each for each kind of store (see [`every_topic`]).
///
/// It defines a macro named after the topic, because the tests are grouped by store. The compiler reports a check that
/// is missing in the list as dead code.
macro_rules! checks {
    ($topic:ident: $($check:ident),+ $(,)?) => {
        macro_rules! $topic {
            ($store:ident) => {
                mod $topic {
                    $(#[test]
                    fn $check() {
                        crate::run_check(dtq_tests::World::$store, |w| Box::pin(crate::conformance::$topic::$check(w)));
                    })+
                }
            };
        }
        pub(crate) use $topic;
    };
}

macro_rules! topics {
    ($($topic:ident)+) => {
        $(pub(crate) mod $topic;)+

        /// The tests of all topics for one kind of store, named after the function of `World` that opens it.
        macro_rules! every_topic {
            ($store:ident) => { $(crate::conformance::$topic::$topic!($store);)+ };
        }
        pub(crate) use every_topic;
    };
}

topics! {
    enqueue order delay claim lease heartbeat_timeout once redelivery renew settle retry snooze release dead_letter
    cancel expire events stats inspect workers wait audit idempotency unique unique_conflicts keys_of_many
    cancel_requests cancel_races report schedules schedule_runs declarations idempotence concurrency payload bounds
    state crash extremes requeue requeue_history discard bulk_actions dead_letter_list listing cancel_many describe
    pause depth purge queue_limit task_limit rate groups debounce limits skipped combinations unknown batches batches_in_parts
    batches_held_back series group_model
}
