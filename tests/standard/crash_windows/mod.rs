//! The rows of the table in docs/reference/guarantees.md. A worker process is stopped at exactly that point, the store
//! is checked, the process is killed with SIGKILL, and another one continues. For atomic steps, a test shows that they
//! are atomic.

mod claim;
mod enqueue;
mod handler;
mod lost_replies;
mod observer;
mod observer_of_rows;
mod scene;
mod settle;
mod truncated_log;
mod workflow;

macro_rules! rows {
    (
        all { $($file:ident: $($row:ident),+;)+ }
        sqlite { $($sqlite_file:ident: $($sqlite_row:ident),+;)+ }
        sql { $($sql_file:ident: $($sql_row:ident),+;)+ }
        redis { $($redis_file:ident: $($redis_row:ident),+;)+ }
        servers_of_their_own { $($own_file:ident: $($own_row:ident),+;)+ }
    ) => {
        mod sqlite {
            $($(rows!(sqlite $file $row);)+)+
            $($(rows!(sqlite $sqlite_file $sqlite_row);)+)+
            $($(rows!(sqlite $sql_file $sql_row);)+)+
        }
        mod postgres {
            $($(rows!(postgres $file $row);)+)+
            $($(rows!(postgres $sql_file $sql_row);)+)+
        }
        mod redis {
            $($(rows!(redis $file $row);)+)+
            $($(rows!(redis $redis_file $redis_row);)+)+
            $($(#[tokio::test]
            async fn $own_row() {
                super::$own_file::$own_row().await;
            })+)+
        }
    };
    ($store:ident $file:ident $row:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $row() {
            super::$file::$row(&dtq_tests::World::$store().await).await;
        }
    };
}

rows! {
    all {
        enqueue:
            before_the_enqueue_is_sent,
            enqueued_with_a_lost_reply;
        claim:
            before_the_entry_is_read,
            claimed_with_a_lost_reply,
            expired_with_a_lost_reply,
            reclaimed_with_a_lost_reply,
            dead_lettered_as_lost_with_a_lost_reply;
        handler:
            during_the_handler,
            after_the_handler_before_the_settle,
            after_a_failed_handler_before_the_settle;
        settle:
            succeeded_with_a_lost_reply,
            retrying_with_a_lost_reply,
            snoozed_with_a_lost_reply,
            dead_lettered_with_a_lost_reply,
            failed_without_dead_letters_with_a_lost_reply,
            dropped_by_the_handler_with_a_lost_reply,
            cancelled_on_request_with_a_lost_reply,
            released_at_shutdown_with_a_lost_reply,
            after_the_acknowledgement;
        workflow:
            stored_steps_with_a_lost_reply,
            a_later_step_with_a_lost_reply,
            before_the_workflow_is_suspended,
            suspended_with_a_lost_reply,
            before_a_step_is_settled,
            a_settled_step_with_a_lost_reply,
            after_the_workflow_has_returned_before_the_settle;
    }
    // A server commits without waiting for the client, so only here can a process stop before its commit.
    sqlite {
        enqueue: within_the_enqueue_before_the_commit;
        claim: within_the_claim_before_the_commit;
        settle:
            within_the_settle_of_a_success_before_the_commit,
            within_the_settle_of_a_retry_before_the_commit,
            within_the_settle_of_a_dead_letter_before_the_commit;
        workflow: within_the_call_of_a_step_before_the_commit;
    }
    sql {
        observer_of_rows: within_enqueue_claim_and_settle_nothing_can_be_seen;
    }
    redis {
        workflow: before_the_first_step_is_stored;
        observer: within_enqueue_claim_and_settle_nothing_can_be_seen;
        lost_replies:
            the_reply_to_an_enqueue_is_lost_and_the_producer_lives_on,
            the_reply_to_a_claim_is_lost_and_the_worker_lives_on,
            the_reply_to_a_settle_is_lost_and_the_worker_lives_on;
    }
    servers_of_their_own {
        truncated_log:
            within_the_settle_of_a_success_a_cut_log_holds_all_or_nothing,
            within_the_settle_of_a_retry_a_cut_log_holds_all_or_nothing,
            within_the_settle_of_a_dead_letter_a_cut_log_holds_all_or_nothing;
    }
}
