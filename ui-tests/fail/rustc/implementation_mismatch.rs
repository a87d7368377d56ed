use dtq::prelude::*;

#[dtq::task]
async fn hook(customer: u64, event: u64) -> Result<String, TaskError>;

#[dtq::implement(hook)]
async fn other_type(_customer: u32, _event: u64) -> String {
    String::new()
}

#[dtq::implement(hook)]
async fn other_name(_client: u64, _event: u64) -> String {
    String::new()
}

#[dtq::implement(hook)]
async fn too_few(_customer: u64) -> String {
    String::new()
}

#[dtq::implement(hook)]
async fn other_result(_customer: u64, _event: u64) -> Result<u64, TaskError> {
    Ok(0)
}

#[dtq::implement(hook)]
async fn no_result(_customer: u64, _event: u64) {}

#[dtq::implement(hook)]
async fn not_a_batch(_customer: u64, #[each] _event: Vec<u64>) -> String {
    String::new()
}

#[dtq::task(max_attempts = 2)]
async fn limited();

#[dtq::implement(limited)]
async fn workflow(_flow: &Flow) {}

#[dtq::task]
async fn has_body() {}

#[dtq::implement(has_body)]
async fn second_body() {}

fn main() {
    App::new().register::<hook>();
    hook(7, 1);
}
