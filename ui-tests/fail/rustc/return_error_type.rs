#[derive(Debug)]
struct ChargeError;

#[dtq::task]
async fn charge() -> Result<(), ChargeError> {
    Err(ChargeError)
}

#[dtq::task]
fn refund() -> Result<(), u16> {
    Err(402)
}

fn main() {}
