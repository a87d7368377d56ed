//! Tasks without a body, and `#[dtq::implement]`.
use dtq::prelude::*;

mod shared {
    use dtq::prelude::*;

    #[dtq::task(name = "declared.resize", queue = "images")]
    pub async fn resize(image: u64, #[arg(default)] width: u32) -> Result<String, TaskError>;

    #[dtq::task(name = "declared.publish")]
    pub async fn publish(image: u64) -> Result<String, TaskError>;

    #[dtq::task(name = "declared.tidy")]
    pub(crate) fn tidy();

    #[dtq::task(name = "declared.elsewhere")]
    pub async fn elsewhere(r#type: String);
}

/// An implementation may have its declaration's name, another order of arguments and another error type.
#[dtq::implement(shared::resize)]
fn resize(width: u32, _ctx: &Context, image: u64) -> std::io::Result<String> {
    Ok(format!("{image}@{width}"))
}

#[dtq::implement(shared::publish)]
async fn run_publish(flow: &Flow, image: u64) -> Result<String, TaskError> {
    Ok(flow.run(shared::resize::enqueue(image, 80)).await?)
}

#[dtq::implement(shared::tidy)]
async fn run_tidy() {}

#[test]
fn works() {
    drop((shared::elsewhere::enqueue(String::new()), shared::tidy::enqueue()));
    App::new().register::<resize>().register::<run_publish>().register::<run_tidy>();
    assert_eq!(shared::resize::DEF.queue, "images");
}
