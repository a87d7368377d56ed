//! One `use` brings the function and its type; a glob and a re-export do, too.
#![deny(warnings)]
mod tasks {
    #[dtq::task]
    pub async fn charge(order: u64) {
        let _ = order;
    }
}
mod prelude {
    pub use crate::one_import::tasks::charge;
}
mod glob {
    use crate::one_import::prelude::*;
    pub fn both() {
        drop((charge(1), charge::enqueue(1)));
    }
}
use tasks::charge;

#[test]
fn works() {
    drop((charge(1), charge::enqueue(1)));
    glob::both();
}
