mod a {
    #[dtq::main]
    async fn main() -> Result<(), String> {
        Ok(())
    }
}

fn main() {}
