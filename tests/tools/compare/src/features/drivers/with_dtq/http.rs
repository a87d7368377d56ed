//! dtq's HTTP API on a free local port, and a client for it.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use dtq::Client;
use dtq::web::{Access, Role};
use serde_json::Value;
use tokio::net::TcpListener;
use ureq::http::Response;
use ureq::{Agent, Body};

use crate::features::drivers::CALLERS;

pub(super) struct Http {
    agent: Agent,
    base: String,
}

impl Http {
    /// Starts a server, which ends with the process.
    pub(super) async fn serve(client: Client) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let base = format!("http://{}/api/v1", listener.local_addr()?);
        let router: axum::Router = dtq::web::router(client, |_| Some(Access::new("compare", Role::Operate)));
        tokio::spawn(axum::serve(listener, router).into_future());
        let config = Agent::config_builder().proxy(None).http_status_as_error(false);
        let config = config.max_idle_connections(CALLERS).max_idle_connections_per_host(CALLERS);
        Ok(Self { agent: config.build().into(), base })
    }

    pub(super) async fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value> {
        let request = self.agent.get(format!("{}{path}", self.base)).query_pairs(query.iter().copied());
        tokio::task::spawn_blocking(move || read(request.call()?)).await?
    }

    pub(super) async fn post(&self, path: &str, body: Value) -> Result<Value> {
        let request = self.agent.post(format!("{}{path}", self.base)).content_type("application/json");
        tokio::task::spawn_blocking(move || read(request.send(body.to_string())?)).await?
    }
}

fn read(mut response: Response<Body>) -> Result<Value> {
    let text = response.body_mut().read_to_string()?;
    ensure!(response.status().is_success(), "the server answered {}: {text}", response.status());
    Ok(if text.is_empty() { Value::Null } else { serde_json::from_str(&text)? })
}
