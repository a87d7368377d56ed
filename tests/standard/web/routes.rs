//! Checks of all routes in the OpenAPI document.

use std::{env, fs};

use dtq_tests::workspace_dir;

use super::*;

/// Returns the routes of the document, such as `GET /tasks/{id}`, with their roles.
pub(super) async fn documented(api: &Api) -> Vec<(String, Vec<Value>)> {
    let document = api.get("/openapi.json").await;
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            routes
                .push((format!("{} {path}", method.to_uppercase()), operation["x-roles"].as_array().unwrap().clone()));
        }
    }
    assert!(routes.len() > 30, "{routes:?}");
    routes
}

#[tokio::test]
async fn the_book_has_the_current_openapi_document() {
    let served = Api::new(&World::sqlite().await).await.get("/openapi.json").await;
    let file = workspace_dir().join("docs/reference/openapi.json");
    if env::var_os("UPDATE_EXPECT").is_some() {
        fs::write(&file, format!("{served:#}\n")).unwrap();
    }
    let committed: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert!(
        committed == served,
        "the HTTP API has changed. If that is intended, run: \
         UPDATE_EXPECT=1 cargo test-standard --test standard current_openapi"
    );
}

/// utoipa does not check that the schemas which a document refers to are in it.
async fn the_document_has_every_schema_that_it_names(w: &World) {
    let document = Api::new(w).await.get("/openapi.json").await;
    for reference in document.to_string().split(r##""$ref":"#"##).skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
}

async fn each_route_needs_one_of_its_roles(w: &World) {
    let api = Api::new(w).await;
    for (route, roles) in documented(&api).await {
        assert!(route.starts_with("GET") || !roles.contains(&json!("read")), "{route}");
        let request = route.replace(['{', '}'], "");
        assert_eq!(api.send(&request, &[], "").await.status, 401, "{route}");
        for role in ["read", "submit", "operate"] {
            let response = api.send(&request, &[&format!("role: {role}")], "").await;
            let expected = if roles.contains(&json!(role)) { &[200, 404, 422][..] } else { &[403] };
            assert!(
                expected.contains(&response.status) && response.body.is_object(),
                "{route} as {role}: {response:?}"
            );
        }
    }
}

async fn another_site_cannot_write_or_read(w: &World) {
    let api = Api::new(w).await;
    for (route, _) in documented(&api).await {
        let response =
            api.send(&route.replace(['{', '}'], ""), &["role: operate", "Origin: http://other.example"], "").await;
        assert_eq!(response.status == 403, !route.starts_with("GET"), "{route}: {response:?}");
        assert!(!response.head.contains("access-control"), "{route}: {response:?}");
    }
    for (headers, status) in [
        (&["Sec-Fetch-Site: cross-site"][..], 403),
        (&["Sec-Fetch-Site: same-site", "Origin: http://dtq.example:8420"], 403),
        (&["Origin: null"], 403),
        (&["Origin: http://dtq.example:8421"], 403),
        (&["Origin: http://dtq.example:8420"], 200),
        (&["Origin: https://proxy.example", "Sec-Fetch-Site: same-origin"], 200),
        (&["Origin: http://proxy.example", "X-Forwarded-Host: proxy.example"], 200),
    ] {
        let headers = [&["role: operate", "Host: dtq.example:8420"], headers].concat();
        assert_eq!(api.send("POST /queues/default/pause", &headers, "").await.status, status, "{headers:?}");
        assert_eq!(api.client.queue("default").resume("").await.unwrap(), status == 200, "{headers:?}");
    }
}

on_all_stores!(
    the_document_has_every_schema_that_it_names,
    each_route_needs_one_of_its_roles,
    another_site_cannot_write_or_read,
);

#[tokio::test]
async fn an_error_shortens_and_escapes_the_input_that_it_repeats() {
    let w = World::sqlite().await;
    let api = Api::new(&w).await;
    let long = "x".repeat(1_000_000);
    for body in [json!({ "task": "a", "priority": long }), json!({ &long: 1 }), json!({ "a\n\u{9b}": 1 })] {
        let response = api.send("POST /tasks", &OPERATOR, &body.to_string()).await;
        assert!(response.status == 422 && response.text.len() < 5000, "{} {}", response.status, response.text.len());
        assert!(!response.body["detail"].as_str().unwrap().contains(char::is_control), "{response:?}");
    }
}
