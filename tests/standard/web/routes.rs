//! Checks of all routes in the OpenAPI document.

use super::*;

/// Returns the routes of the document, such as `GET /tasks/{id}`, with their roles.
fn documented() -> Vec<(String, Vec<Value>)> {
    let document: Value = serde_json::from_str(include_str!("../../../dtq/src/web/api/openapi.json")).unwrap();
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            routes
                .push((format!("{} {path}", method.to_uppercase()), operation["x-roles"].as_array().unwrap().clone()));
        }
    }
    routes
}

/// axum cannot list the routes of a router, so this test reads them from the source.
#[test]
fn the_document_has_the_routes_of_the_router() {
    let mut routed = BTreeSet::new();
    for route in include_str!("../../../dtq/src/web/api/mod.rs").split(".route(").skip(1) {
        let path = route.split('"').nth(1).unwrap();
        let methods =
            ["get", "post", "put", "patch", "delete"].into_iter().filter(|it| route.contains(&format!("{it}(")));
        routed.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    assert_eq!(routed, documented().into_iter().map(|(route, _)| route).collect());
}

async fn each_route_needs_one_of_its_roles(w: &World) {
    let api = Api::new(w).await;
    for (route, roles) in documented() {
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
    for (route, _) in documented() {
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

on_both_stores!(each_route_needs_one_of_its_roles, another_site_cannot_write_or_read,);
