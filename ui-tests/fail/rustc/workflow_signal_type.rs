use dtq::prelude::*;

const SEATS: Signal<u32> = Signal::new("seats");

async fn sends(client: &Client, workflow: &Handle<()>) -> Result<(), dtq::SignalError> {
    workflow.signal(SEATS, "five").await?;
    client.signal(workflow.id(), SEATS, 5.0).await
}

async fn receives(flow: &Flow) -> String {
    flow.signal(SEATS).await
}

fn main() {}
