mod a {
    #[dtq::main]
    async fn main() -> Result<(), u16> {
        Ok(())
    }
}

fn main() {}
