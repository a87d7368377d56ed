//! A worker program whose groups can have any name.

#[dtq::task(group = "{shop}")]
async fn for_shop(shop: String) -> String {
    shop
}

#[dtq::main]
async fn main() {}
