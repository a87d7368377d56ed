#[dtq::task]
async fn approval(flow: &dtq::Flow) {
    dtq::select! {
        () = flow.signal(dtq::Signal::new("go")) => tokio::select! {
            () = flow.sleep(std::time::Duration::from_secs(1)) => {}
        }
    }
}

fn main() {}
