//! Tests of the photo service, from the request to the email: `cargo test --example web-service --features web`.

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, Request, StatusCode};
use dtq::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;
use tower::ServiceExt;

use crate::tasks::{Album, clean_up, make_thumbnails, send_email};
use crate::web;

const SAMPLE: &[u8] = include_bytes!("sample.jpg");

/// The web server of one test, with an empty album.
struct Site {
    router: Router,
    folder: TempDir,
}

impl Site {
    fn new(t: &TestApp) -> Self {
        let folder = TempDir::new().unwrap();
        let album = Album::open(folder.path()).unwrap();
        t.state(album.clone());
        Self { router: web::router(album), folder }
    }

    async fn request(&self, method: Method, path: &str, body: impl Into<Body>) -> (StatusCode, Bytes) {
        let request = Request::builder().method(method).uri(path).body(body.into()).unwrap();
        let response = self.router.clone().oneshot(request).await.unwrap();
        (response.status(), to_bytes(response.into_body(), usize::MAX).await.unwrap())
    }

    /// Uploads a photo and returns its path.
    async fn upload(&self, photo: &'static [u8]) -> String {
        let (status, body) = self.request(Method::POST, "/photos?email=ada@example.org", photo).await;
        assert_eq!(status, StatusCode::ACCEPTED);
        let reply: Value = serde_json::from_slice(&body).unwrap();
        reply["photo"].as_str().unwrap().to_owned()
    }

    async fn get(&self, path: &str) -> (StatusCode, Bytes) {
        self.request(Method::GET, path, Body::empty()).await
    }

    async fn show(&self, photo: &str) -> Value {
        serde_json::from_slice(&self.get(photo).await.1).unwrap()
    }

    fn emails(&self) -> Vec<String> {
        let outbox = std::fs::read_to_string(self.folder.path().join("outbox")).unwrap_or_default();
        outbox.lines().map(str::to_owned).collect()
    }
}

#[dtq::test]
async fn a_photo_gets_thumbnails_and_one_email(t: &TestApp) {
    let site = Site::new(t);
    let photo = site.upload(SAMPLE).await;
    assert_eq!(site.show(&photo).await["status"], "queued");

    t.drain().await.assert_all_succeeded();
    let thumbnails = [160, 320, 800].map(|size| format!("{photo}/{size}"));
    let expected = json!({ "status": "succeeded", "progress": 1.0, "thumbnails": thumbnails, "error": null });
    assert_eq!(site.show(&photo).await, expected);
    let (_, small) = site.get(&thumbnails[0]).await;
    let mut small = jpeg_decoder::Decoder::new(&small[..]);
    small.decode().unwrap();
    assert_eq!(small.info().map(|info| (info.width, info.height)), Some((150, 225)));
    assert!(small.exif_data().is_some(), "it keeps its orientation");

    // If a worker dies after it enqueued the email, the photo gets a second task for it.
    let email = t.assert_enqueued::<send_email>(|email| email.owner == "ada@example.org");
    send_email::enqueue(email.photo, email.args.owner).await.unwrap();
    t.drain().await.assert_all_succeeded();
    assert_eq!(site.emails(), [format!("ada@example.org: your photo is ready: {photo}")]);
}

#[dtq::test]
async fn a_broken_photo_fails_and_says_why(t: &TestApp) {
    let site = Site::new(t);
    let photo = site.upload(b"not an image").await;
    t.run_to_end().await.assert_ran::<make_thumbnails>(1);
    let shown = site.show(&photo).await;
    assert_eq!(shown["status"], "dead_lettered");
    assert!(shown["error"].as_str().unwrap().starts_with("this is not a usable JPEG photo: "), "{shown}");
    t.assert_not_enqueued::<send_email>(|_| true);
}

#[dtq::test]
async fn a_deleted_photo_is_not_processed(t: &TestApp) {
    let site = Site::new(t);
    let photo = site.upload(SAMPLE).await;
    assert_eq!(site.request(Method::DELETE, &photo, Body::empty()).await.0, StatusCode::NO_CONTENT);
    t.drain().await.assert_nothing_ran();
    assert_eq!(site.get(&photo).await.0, StatusCode::NOT_FOUND);
}

#[dtq::test]
async fn old_photos_are_deleted_at_night(t: &TestApp) {
    let site = Site::new(t);
    let photo = site.upload(SAMPLE).await;
    t.start_schedules().await;
    let mut deleted = Vec::new();
    for _ in 0..32 {
        t.advance("1d").await;
        deleted.extend(t.drain().await.results::<clean_up>());
    }
    assert_eq!((deleted[0], deleted.len(), deleted.iter().sum::<u32>()), (0, 32, 1));
    assert_eq!(site.get(&photo).await.0, StatusCode::NOT_FOUND);
    let last = t.enqueued::<clean_up>().pop().unwrap();
    let night = t.client().get(&last.id).await.unwrap().unwrap().enqueued_at;
    assert!(night.to_string().ends_with("T03:30:00.000Z"), "{night}");
}

#[dtq::test]
async fn a_photo_can_be_too_large(t: &TestApp) {
    let site = Site::new(t);
    let photo = vec![0; 20 * 1024 * 1024 + 1];
    let (status, _) = site.request(Method::POST, "/photos?email=ada@example.org", photo).await;
    assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);
    t.assert_not_enqueued::<make_thumbnails>(|_| true);
}
