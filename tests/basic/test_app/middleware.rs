//! Middleware around the attempts of a test.

use std::sync::{Arc, Mutex};

use dtq::prelude::*;
use dtq::types::{ErrorKind, Failure};
use dtq::{AttemptOutcome, Next};

#[dtq::task(name = "testing_divide", max_attempts = 1)]
async fn divide(a: u32, b: u32) -> u32 {
    a / b
}

#[dtq::task(name = "testing_divide_apart", max_attempts = 1)]
fn divide_apart(a: u32, b: u32) -> u32 {
    a / b
}

type Notes = Arc<Mutex<Vec<String>>>;

/// Adds a middleware that notes when it begins, and how the attempt ended.
fn note(t: &TestApp, name: &'static str, notes: &Notes) {
    let notes = notes.clone();
    t.setup(|app| {
        app.middleware(move |ctx: Context, next: Next| {
            let notes = notes.clone();
            async move {
                notes.lock().unwrap().push(format!("{name} begins {}", ctx.task()));
                let ended = next.run().await;
                let failure = ended.failure().map(|failure| failure.kind.as_str());
                notes.lock().unwrap().push(format!("{name} ends {failure:?}"));
                ended
            }
        });
    });
}

#[dtq::test]
async fn the_first_one_is_the_outermost(t: &TestApp) {
    let notes = Notes::default();
    note(t, "outer", &notes);
    note(t, "inner", &notes);
    divide::enqueue(6, 2).await.unwrap();
    assert_eq!(t.drain().await.results::<divide>(), [3]);
    let expected = ["outer begins testing_divide", "inner begins testing_divide", "inner ends None", "outer ends None"];
    assert_eq!(*notes.lock().unwrap(), expected);
}

#[dtq::test]
async fn it_sees_a_panic_as_a_failure(t: &TestApp) {
    let notes = Notes::default();
    note(t, "it", &notes);
    divide::enqueue(6, 0).await.unwrap();
    divide_apart::enqueue(6, 0).await.unwrap();
    let _ = t.drain().await;
    assert_eq!(notes.lock().unwrap().iter().filter(|note| *note == "it ends Some(\"panic\")").count(), 2);
}

#[dtq::test]
async fn it_may_end_an_attempt_without_the_task(t: &TestApp) {
    async fn refuse(_: Context, next: Next) -> AttemptOutcome {
        let arguments = String::from_utf8_lossy(next.arguments());
        TaskError::permanent(format!("refused {arguments}")).into()
    }
    t.setup(|app| _ = app.middleware(refuse));
    divide::enqueue(6, 2).await.unwrap();
    divide_apart::enqueue(6, 2).await.unwrap();
    let drained = t.drain().await;
    for ran in drained.attempts() {
        assert_eq!(ran.failure.as_ref().unwrap().message, r#"refused {"a":6,"b":2}"#);
    }
    assert_eq!(drained.attempts().len(), 2);
}

#[dtq::test]
async fn a_long_message_that_it_assigns_is_truncated(t: &TestApp) {
    async fn verbose(_: Context, _: Next) -> AttemptOutcome {
        let mut failure = Failure::new(ErrorKind::Error, "");
        failure.message = "x".repeat(2 * Failure::MAX_MESSAGE);
        AttemptOutcome::Failed(failure)
    }
    t.setup(|app| _ = app.middleware(verbose));
    divide::enqueue(6, 2).await.unwrap();
    let drained = t.drain().await;
    assert_eq!(drained.attempts()[0].failure.as_ref().unwrap().message.len(), Failure::MAX_MESSAGE);
}

#[dtq::test]
async fn a_panic_in_it_fails_the_attempt(t: &TestApp) {
    async fn broken(_: Context, _: Next) -> AttemptOutcome {
        panic!("a bug in the middleware")
    }
    t.setup(|app| _ = app.middleware(broken));
    divide::enqueue(6, 2).await.unwrap();
    let drained = t.drain().await;
    assert!(drained.attempts()[0].failure.as_ref().unwrap().message.contains("a bug in the middleware"));
}

#[dtq::task(timeout = "10ms", max_attempts = 2)]
async fn fails_then_hangs(ctx: &Context, image: dtq::Bytes) -> Result<(), TaskError> {
    if ctx.attempt() == 1 {
        std::str::from_utf8(&image).with_backoff(std::time::Duration::ZERO)?;
    }
    std::future::pending().await
}

#[dtq::test]
async fn middleware_sees_the_original_error_and_the_timeout(t: &TestApp) {
    let (sender, seen) = std::sync::mpsc::channel();
    t.setup(|app| {
        app.middleware(move |_, next| {
            let sender = sender.clone();
            async move {
                let ended = next.run().await;
                sender.send(ended.failure().cloned().unwrap()).unwrap();
                ended
            }
        });
    });
    // As an array of numbers, this would exceed the payload limit.
    fails_then_hangs::enqueue(vec![255; 700 << 10].into()).await.unwrap();
    t.run_to_end().await.assert_ran::<fails_then_hangs>(2);

    let [failed, timed_out] = Vec::from_iter(seen.try_iter()).try_into().unwrap();
    let error = failed.error().unwrap();
    assert!(error.get_ref().is::<std::str::Utf8Error>() && error.type_name().ends_with("Utf8Error"));
    assert_eq!(timed_out.kind, ErrorKind::Timeout);
}
