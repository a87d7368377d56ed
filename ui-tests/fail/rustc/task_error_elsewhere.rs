use dtq::prelude::*;

async fn checkout() -> Result<(), TaskError> {
    Ok(())
}

async fn start() -> Result<(), Box<dyn std::error::Error>> {
    checkout().await?;
    Ok(())
}

fn main() {
    drop(start());
}
