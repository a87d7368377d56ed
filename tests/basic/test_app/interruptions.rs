//! Typical mistakes that a repeated task reveals, each with its corrected form.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq::prelude::*;
use dtq::testing::{Fake, Interruptions};
use dtq::{Call, Task};
use futures_util::FutureExt;

/// Stands in for all other systems. Like most fakes, it never suspends.
#[derive(Clone, Default)]
struct Services(Fake<Vec<String>>);

impl Services {
    fn write(&self, effect: &str) {
        self.0.lock().push(effect.into());
    }

    fn count(&self, effect: &str) -> usize {
        self.0.lock().iter().filter(|own| *own == effect).count()
    }

    async fn add(&self, effect: &str) {
        self.write(effect);
    }

    async fn has(&self, effect: &str) -> bool {
        self.count(effect) > 0
    }

    /// Returns false for a duplicate.
    async fn add_with_key(&self, effect: &str, key: &str) -> bool {
        let key = format!("key {key}");
        let mut effects = self.0.lock();
        let is_new = !effects.contains(&key);
        if is_new {
            effects.extend([key, effect.into()]);
        }
        is_new
    }
}

async fn failure_of(test: impl Future<Output = ()>) -> String {
    *AssertUnwindSafe(test).catch_unwind().await.unwrap_err().downcast().unwrap()
}

/// Tests that a call has each of these effects once.
async fn has_effects<T: Task>(options: Interruptions, call: impl Fn() -> Call<T>, effects: &[&str]) {
    let test = async |t: &TestApp| {
        let fake = Services::default();
        t.state(fake.clone());
        call().await.unwrap();
        t.drain().await.assert_all_succeeded();
        for effect in effects {
            assert_eq!(fake.count(effect), 1, "{effect}");
        }
    };
    options.run(test).await;
}

/// Asserts that the mistake fails at a point that begins with `point`, and that the corrected form passes. Returns the
/// message.
async fn is_found<T: Task>(call: fn(bool) -> Call<T>, effects: &[&str], point: &str) -> String {
    has_effects(Interruptions::new(), || call(true), effects).await;
    let message = failure_of(has_effects(Interruptions::new(), || call(false), effects)).await;
    assert!(message.contains(&format!("DTQ_INTERRUPT={point}")), "{message}");
    message
}

#[tokio::test]
async fn a_charge_before_its_record() {
    #[dtq::task]
    async fn pay(ctx: &Context, #[state] fake: &Services, is_fixed: bool) {
        if !fake.has("record").await {
            ctx.log("not paid yet");
            tracing::info!(cents = 500, "charging");
            if is_fixed {
                fake.add_with_key("charge", "order-1").await;
            } else {
                fake.add("charge").await;
            }
            fake.add("record").await;
        }
    }
    let message = is_found(pay::enqueue, &["charge", "record"], "pay/after").await;
    for part in [
        &format!("`pay` is interrupted after it uses the `Fake` at {}:", file!()),
        "left: 2",
        "pay, attempt 1: charging cents=500\n  -- the interruption --\n  pay, attempt 2: not paid yet",
    ] {
        assert!(message.contains(part), "no {part:?} in {message}");
    }
}

#[tokio::test]
async fn a_record_before_its_email() {
    #[dtq::task]
    async fn remind(#[state] fake: &Services, is_fixed: bool) {
        if is_fixed {
            fake.add_with_key("email", "reminder").await;
        } else if !fake.has("sent").await {
            fake.add("sent").await;
            fake.add("email").await;
        }
    }
    is_found(remind::enqueue, &["email"], "remind/after").await;
}

#[tokio::test]
async fn a_counter_in_a_plain_function_with_one_attempt() {
    #[dtq::task(max_attempts = 1)]
    fn count(ctx: &Context, #[state] fake: &Services, is_fixed: bool) {
        tracing::warn!("counting");
        let id = ctx.task_id().to_string();
        if !is_fixed || fake.count(&id) == 0 {
            fake.0.lock().extend([id, "increment".into()]);
        }
    }
    assert!(is_found(count::enqueue, &["increment"], "count/after").await.contains("count, attempt 1: counting"));
}

#[dtq::task]
async fn apply(ctx: &Context, #[state] fake: &Services, effect: String) {
    fake.add_with_key(&effect, &ctx.task_id().to_string()).await;
}

#[tokio::test]
async fn a_child_that_is_enqueued_twice() {
    #[dtq::task]
    async fn fan_out(is_fixed: bool) -> Result<(), TaskError> {
        let child = apply::enqueue("child".into());
        if is_fixed { child.idempotency_key("child-1") } else { child }.await?;
        Ok(())
    }
    let test =
        |is_fixed| has_effects(Interruptions::new().trust::<fan_out>(), move || fan_out::enqueue(is_fixed), &["child"]);
    test(true).await;
    assert!(failure_of(test(false)).await.contains("`fan_out` is interrupted after it enqueues"));
}

#[tokio::test]
async fn a_key_that_changes_with_the_attempt() {
    #[dtq::task]
    async fn transfer(ctx: &Context, #[state] fake: &Services, is_fixed: bool) {
        let suffix = if is_fixed { 0 } else { ctx.attempt() };
        fake.add_with_key("transfer", &format!("{}-{suffix}", ctx.task_id())).await;
    }
    is_found(transfer::enqueue, &["transfer"], "transfer/after").await;
}

#[tokio::test]
async fn a_key_that_changes_with_the_attempt_after_a_retry() {
    #[dtq::task]
    async fn settle(ctx: &Context, #[state] fake: &Services) -> Result<(), TaskError> {
        if ctx.attempt() == 1 {
            return Err("the bank is down".into());
        }
        fake.add_with_key("transfer", &ctx.attempt().to_string()).await;
        Ok(())
    }
    let test = Interruptions::new().run(async |t| {
        let fake = Services::default();
        t.state(fake.clone());
        settle::enqueue().await.unwrap();
        t.run_to_end().await.assert_all_succeeded().assert_ran::<settle>(2);
        assert_eq!(fake.count("transfer"), 1);
    });
    let message = failure_of(test).await;
    assert!(message.contains("DTQ_INTERRUPT=settle/after"), "{message}");
}

#[tokio::test]
async fn a_cleanup_that_only_later_attempts_do() {
    #[dtq::task]
    async fn import_pages(ctx: &Context, #[state] fake: &Services, is_fixed: bool) {
        if is_fixed || ctx.attempt() > 1 {
            fake.0.lock().clear();
        }
        fake.add("page 1").await;
        fake.add("page 2").await;
    }
    let message = is_found(import_pages::enqueue, &["page 1", "page 2"], "import_pages/after").await;
    assert!(message.contains("with the same attempt number") && message.contains("/1/shutdown "), "{message}");
}

#[tokio::test]
async fn a_duplicate_that_counts_as_an_error() {
    #[dtq::task]
    async fn create_user(#[state] fake: &Services, is_fixed: bool) -> Result<(), TaskError> {
        let is_new = fake.add_with_key("user", "ada").await;
        if is_new || is_fixed { Ok(()) } else { Err(TaskError::permanent("the user exists")) }
    }
    assert!(is_found(create_user::enqueue, &["user"], "create_user/after").await.contains("the user exists"));
}

#[tokio::test]
async fn a_checkpoint_before_its_row() {
    #[dtq::task]
    async fn import(ctx: &Context, #[state] fake: &Services, is_fixed: bool) -> Result<(), TaskError> {
        for row in ctx.last_checkpoint()?.unwrap_or(0_u8)..2 {
            ctx.checkpoint(&if is_fixed { row } else { row + 1 })?;
            fake.add_with_key(&format!("row {row}"), &row.to_string()).await;
        }
        Ok(())
    }
    is_found(import::enqueue, &["row 0", "row 1"], "import/before").await;
}

#[tokio::test]
async fn a_deletion_before_its_copy_in_a_helper() {
    async fn move_file(fake: &Services, steps: [&str; 2]) {
        for step in steps {
            fake.add_with_key(step, step).await;
        }
    }
    #[dtq::task]
    async fn archive(#[state] fake: &Services, is_fixed: bool) {
        if !fake.has("delete").await {
            move_file(fake, if is_fixed { ["copy", "delete"] } else { ["delete", "copy"] }).await;
        }
    }
    is_found(archive::enqueue, &["copy", "delete"], "archive/after").await;
}

#[tokio::test]
async fn a_batch_that_appends() {
    #[dtq::task(batch = 10)]
    async fn append(#[state] fake: &Services, #[each] rows: Vec<String>, is_fixed: bool) {
        for row in rows {
            if !is_fixed || !fake.has(&row).await {
                fake.add(&row).await;
            }
        }
    }
    is_found(|is_fixed| append::enqueue("row".into(), is_fixed), &["row"], "append/after").await;
}

#[tokio::test]
async fn an_effect_that_relies_on_once() {
    #[dtq::task]
    async fn text(ctx: &Context, #[state] fake: &Services, is_fixed: bool) -> Result<(), TaskError> {
        let key = if is_fixed { 0 } else { fastrand::u64(..) }.to_string();
        ctx.once("sms", Duration::from_secs(60), || fake.add_with_key("sms", &key).map(Ok::<_, TaskError>)).await?;
        Ok(())
    }
    assert!(is_found(text::enqueue, &["sms"], "text/after").await.contains("`trust_once`"));
    has_effects(Interruptions::new().trust_once(), || text::enqueue(false), &["sms"]).await;
}

#[tokio::test]
async fn a_step_that_is_assumed_to_run_once() {
    #[dtq::task]
    async fn reserve(#[state] fake: &Services, is_fixed: bool) {
        if !is_fixed || !fake.has("seat").await {
            fake.add("seat").await;
        }
    }
    #[dtq::task]
    async fn book(flow: &Flow, is_fixed: bool) -> Result<(), TaskError> {
        flow.run(apply::enqueue("ticket".into())).await?;
        Ok(flow.run(reserve::enqueue(is_fixed)).await?)
    }
    is_found(book::enqueue, &["ticket", "seat"], "reserve/after").await;
}

#[dtq::task(inline)]
async fn reserve_inline(ctx: &Context, #[state] fake: &Services, is_fixed: bool) {
    let key = if is_fixed { ctx.task_id().to_string() } else { fastrand::u64(..).to_string() };
    fake.add_with_key("seat", &key).await;
}

#[tokio::test]
async fn an_inline_step_that_is_assumed_to_run_once() {
    #[dtq::task]
    async fn book_inline(flow: &Flow, is_fixed: bool) -> Result<(), TaskError> {
        Ok(flow.run(reserve_inline::enqueue(is_fixed)).await?)
    }
    is_found(book_inline::enqueue, &["seat"], "reserve_inline/after").await;
}

#[tokio::test]
async fn a_charge_that_stays_when_an_inline_step_fails_or_is_cancelled() {
    #[dtq::task]
    async fn charge_and_book(flow: &Flow, refunds: bool) -> Result<(), TaskError> {
        flow.run(apply::enqueue("charge".into())).await?;
        if refunds {
            flow.compensate(apply::enqueue("refund".into()));
        }
        Ok(flow.run(reserve_inline::enqueue(true)).await?)
    }
    let test = async |t: &TestApp, refunds| {
        let fake = Services::default();
        t.state(fake.clone());
        let handle = charge_and_book::enqueue(refunds).await.unwrap();
        let report = t.run_to_end().await;
        let is_booked = handle.result(Duration::ZERO).await.is_ok();
        let has_reached_step = !report.attempts_of::<reserve_inline>().is_empty();
        assert!(fake.count("refund") == 1 || is_booked || !has_reached_step);
    };
    for options in [|| Interruptions::new().fail_steps(), || Interruptions::new().cancel_workflows()] {
        options().run(async |t| test(t, true).await).await;
        let message = failure_of(options().run(async |t| test(t, false).await)).await;
        assert!(message.contains("=reserve_inline/"), "{message}");
    }
}

#[dtq::task]
async fn sell(flow: &Flow, refunds: bool) -> Result<(), TaskError> {
    let charge = flow.run(apply::enqueue("charge".into()));
    if refunds {
        charge.compensate_with(|()| apply::enqueue("refund".into())).await?;
    } else {
        charge.await?;
    }
    Ok(flow.run(apply::enqueue("ship".into())).pivot().await?)
}

async fn customers_pay_for_what_they_get(t: &TestApp, refunds: bool) {
    let fake = Services::default();
    t.state(fake.clone());
    sell::enqueue(refunds).await.unwrap();
    let _ = t.run_to_end().await;
    assert_eq!(fake.count("charge"), fake.count("refund") + fake.count("ship"));
}

#[tokio::test]
async fn a_workflow_without_a_compensation() {
    let options = Interruptions::new;
    for (options, point) in
        [(options().fail_steps(), "=apply/fail/2"), (options().cancel_workflows(), "=apply/cancel/1")]
    {
        let message = failure_of(options.run(async |t| customers_pay_for_what_they_get(t, false).await)).await;
        assert!(message.contains(point), "{message}");
    }
}

#[tokio::test]
async fn a_compensation_that_is_not_safe_to_repeat() {
    #[dtq::task]
    async fn refund_again(#[state] fake: &Services) {
        if fake.has("charge").await {
            fake.add("refund").await;
        }
    }
    #[dtq::task]
    async fn sell_carelessly(flow: &Flow) -> Result<(), TaskError> {
        flow.run(apply::enqueue("charge".into())).compensate(refund_again::enqueue()).await?;
        Ok(flow.run(apply::enqueue("ship".into())).pivot().await?)
    }
    let test = Interruptions::new().fail_steps().run(async |t| {
        let fake = Services::default();
        t.state(fake.clone());
        sell_carelessly::enqueue().await.unwrap();
        let _ = t.run_to_end().await;
        assert_eq!(fake.count("charge"), fake.count("refund") + fake.count("ship"));
    });
    let message = failure_of(test).await;
    assert!(message.contains("fails permanently (occurrence 2), and then `refund_again`"), "{message}");
}

#[dtq::test(interrupt(fail_steps, cancel_workflows))]
async fn a_workflow_with_a_compensation(t: &TestApp) {
    customers_pay_for_what_they_get(t, true).await;
}

#[dtq::test(interrupt, flavor = "multi_thread")]
async fn reports_mocks_and_spawned_calls_are_the_same_in_each_run(t: &TestApp) -> anyhow::Result<()> {
    let fake = Services::default();
    let of_mock = fake.clone();
    t.state(fake.clone()).mock::<crate::shout>(move |call| {
        of_mock.write("mock");
        Ok(call.text)
    });
    tokio::spawn(async { apply::enqueue("a".into()).await }).await??;
    crate::shout::enqueue(String::new()).await?;
    t.drain().await.assert_ran::<apply>(1);
    assert_eq!(fake.count("mock"), 1);
    Ok(())
}

#[dtq::task(rate = "1/m", burst = 2)]
async fn limited(n: u32) -> u32 {
    n
}

#[dtq::task(batch = 10, max_attempts = 1)]
async fn batched(#[each] _rows: Vec<u32>) {}

#[dtq::test(interrupt(trust(limited, batched, crate::charge)))]
async fn an_interruption_changes_no_order_rate_or_count_of_attempts(t: &TestApp) -> anyhow::Result<()> {
    limited::enqueue_many([1, 2]).await?;
    for n in [1, 2] {
        assert_eq!(t.run_next().await.unwrap().result::<u32>(), n);
    }
    crate::with_rates(t);
    batched::enqueue_many([1, 2]).await?;
    crate::charge::enqueue(1, 26).await?;
    t.run_to_end().await.assert_all_succeeded().assert_ran::<batched>(2).assert_ran::<crate::charge>(2);
    Ok(())
}

#[tokio::test]
async fn a_test_that_proves_nothing_fails() {
    assert!(failure_of(Interruptions::new().run(async |_| {})).await.contains("nothing to interrupt"));

    #[dtq::task]
    async fn set_up_once(#[state] fake: &Services) {
        if !fake.has("done").await {
            fake.add("done").await;
        }
    }
    let shared = Services::default();
    let test = Interruptions::new().run(async |t| {
        t.state(shared.clone());
        set_up_once::enqueue().await.unwrap();
        t.drain().await.assert_all_succeeded();
    });
    assert!(failure_of(test).await.contains("the test has changed since its first run"));
}

/// Returns the failure of a test whose task must have charged once, in a fake that is no `Fake`.
async fn failure_with_a_mutex<T: Task>(call: impl Fn() -> Call<T>) -> String {
    let test = Interruptions::new().run(async |t| {
        let effects = PlainMutex::default();
        t.state(effects.clone()).state(Services::default());
        call().await.unwrap();
        t.drain().await.assert_all_succeeded();
        assert_eq!(effects.lock().unwrap().iter().filter(|effect| **effect == "charge").count(), 1);
    });
    failure_of(test).await
}

type PlainMutex = Arc<Mutex<Vec<&'static str>>>;

async fn charge_and_record(effects: PlainMutex, suspends: bool) {
    if !effects.lock().unwrap().contains(&"record") {
        effects.lock().unwrap().push("charge");
        if suspends {
            tokio::task::yield_now().await;
        }
        effects.lock().unwrap().push("record");
    }
}

#[tokio::test]
async fn a_helper_without_fakes_is_interrupted_where_it_waits_and_otherwise_not_judged() {
    #[dtq::task]
    async fn thin(#[state] effects: &PlainMutex, #[state] fake: &Services, suspends: bool) {
        fake.add("audit").await;
        charge_and_record(effects.clone(), suspends).await;
    }
    assert!(failure_with_a_mutex(|| thin::enqueue(true)).await.contains("DTQ_INTERRUPT=thin/during"));
    let message = failure_with_a_mutex(|| thin::enqueue(false)).await;
    assert_eq!(message.matches("`thin` has no point inside the `.await`").count(), 1, "{message}");
}

#[tokio::test]
async fn an_await_of_the_task_is_named_by_its_line() {
    const LINE: u32 = line!();
    #[dtq::task]
    async fn direct(#[state] effects: &PlainMutex) {
        async { effects.lock().unwrap().push("charge") }.await;
    }
    let point = format!("`direct` is interrupted after the `.await` at {}:{}:", file!(), LINE + 3);
    assert!(failure_with_a_mutex(direct::enqueue).await.contains(&point));
}

#[tokio::test]
async fn a_helper_is_not_judged_by_a_wait_that_a_quick_reply_would_hide() {
    async fn ask_a_server() {
        tokio::task::yield_now().await;
    }
    #[dtq::task]
    async fn waiting(#[state] fake: &Services) {
        fake.add_with_key("audit", "1").await;
        ask_a_server().await;
    }
    let message = failure_of(has_effects(Interruptions::new(), waiting::enqueue, &["audit"])).await;
    assert!(message.contains("`waiting` has no point inside the `.await`"), "{message}");
}

#[tokio::test]
async fn a_plain_function_without_fakes_is_repeated_but_not_judged() {
    #[dtq::task]
    fn plain(#[state] effects: &PlainMutex, checks_first: bool) {
        if !checks_first || effects.lock().unwrap().is_empty() {
            effects.lock().unwrap().push("charge");
        }
    }
    assert!(failure_with_a_mutex(|| plain::enqueue(false)).await.contains("DTQ_INTERRUPT=plain/end/1"));
    assert!(failure_with_a_mutex(|| plain::enqueue(true)).await.contains("`plain` changes no `Fake`"));
}

#[tokio::test]
async fn spawned_work_and_destructors_are_not_judged() {
    struct Unlock(Services);
    impl Drop for Unlock {
        fn drop(&mut self) {
            self.0.write("unlock");
        }
    }
    #[dtq::task]
    async fn guarded(#[state] effects: &PlainMutex, #[state] fake: &Services) {
        let _unlock = Unlock(fake.clone());
        fake.add("lock").await;
        tokio::spawn(charge_and_record(effects.clone(), false)).await.unwrap();
    }
    let message = failure_with_a_mutex(guarded::enqueue).await;
    assert!(message.contains("waits for spawned work") && message.contains("in a destructor"), "{message}");
}

#[tokio::test]
async fn work_that_a_helper_spawns_is_not_judged() {
    async fn charge_once(charges: Fake<u32>) {
        tokio::task::spawn_blocking(move || *charges.lock() = 1).await.unwrap();
    }
    #[dtq::task]
    async fn delegating(#[state] charges: &Fake<u32>, #[state] audit: &Fake<bool>) {
        *audit.lock() = true;
        charge_once(charges.clone()).await;
    }
    let test = Interruptions::new().run(async |t| {
        let (charges, audit) = (Fake::new(0_u32), Fake::new(false));
        t.state(charges.clone()).state(audit.clone());
        delegating::enqueue().await.unwrap();
        t.drain().await.assert_all_succeeded();
        assert_eq!((*charges.lock(), *audit.lock()), (1, true));
    });
    assert!(failure_of(test).await.contains("spawned work changes the `Fake`"));
}

#[tokio::test]
async fn a_fake_that_the_test_does_not_read_proves_nothing() {
    #[dtq::task]
    async fn audited(#[state] effects: &PlainMutex, #[state] fake: &Services) {
        async {
            fake.write("audit");
            charge_and_record(effects.clone(), false).now_or_never();
        }
        .await;
    }
    assert!(failure_with_a_mutex(audited::enqueue).await.contains("`audited` changes no `Fake` that the test reads"));
}

#[tokio::test]
async fn a_mutex_that_the_interruption_poisons_is_not_blamed_on_the_task() {
    #[dtq::task]
    async fn under_a_mutex(#[state] effects: &PlainMutex, #[state] fake: &Services) {
        let mut effects = effects.lock().unwrap();
        fake.write("audit");
        *effects = vec!["charge"];
    }
    assert!(failure_with_a_mutex(under_a_mutex::enqueue).await.contains("has poisoned a mutex"));
}

#[tokio::test]
async fn a_random_key_in_a_checkpoint_that_is_not_flushed() {
    #[dtq::task]
    async fn wire(ctx: &Context, #[state] fake: &Services, is_fixed: bool) -> Result<(), TaskError> {
        let key = ctx.last_checkpoint()?.unwrap_or_else(|| fastrand::u64(..));
        ctx.checkpoint(&key)?;
        if is_fixed {
            ctx.flush().await?;
        }
        fake.add_with_key("wire", &key.to_string()).await;
        // This is too late for a crash in the line above.
        Ok(ctx.flush().await?)
    }
    assert!(is_found(wire::enqueue, &["wire"], "wire/after").await.contains("/1/checkpoint "));
}

#[tokio::test]
async fn a_mistake_after_a_long_loop_is_found_in_a_few_runs() {
    #[dtq::task]
    async fn long_loop(#[state] fake: &Services) {
        for _ in 0..500 {
            fake.has("row").await;
        }
        fake.add("summary").await;
    }
    let runs = Fake::new(0);
    let call = || {
        *runs.lock() += 1;
        long_loop::enqueue()
    };
    assert!(failure_of(has_effects(Interruptions::new(), call, &["summary"])).await.contains("=long_loop/after"));
    assert!(*runs.lock() < 10);
}

#[test]
fn a_test_with_many_points_shows_its_progress() {
    let output = dtq_tests::run(std::process::Command::new(std::env::current_exe().unwrap()).arg("after_a_long_loop"));
    assert!(output.err.contains("0 of 4010 interruptions tried"), "{output:?}");
}

#[test]
fn the_variable_selects_one_point() {
    let output_for = |point| {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        dtq_tests::run(test.arg("a_workflow_with_a_compensation").env("DTQ_INTERRUPT", point)).out
    };
    assert!(output_for("apply/end/2").contains("1 passed"));
    assert!(output_for("apply/end/3").contains("choose one of:\n  apply/fail/1"));
}
