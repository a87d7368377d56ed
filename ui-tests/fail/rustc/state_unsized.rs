trait Mailer {}

#[dtq::task]
async fn charge(#[state] mailer: &dyn Mailer, #[state] any: &impl Send) {
    let _ = (mailer, any);
}

fn main() {}
