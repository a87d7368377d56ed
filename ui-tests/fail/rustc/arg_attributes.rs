#[dtq::task]
async fn charge(
    #[serde(default)] c: u8,
    #[stat] d: &u8,
    #[args(default)] e: u8,
) {
    let _ = (c, d, e);
}

fn main() {}
