//! A worker program that gets its password from a callback.

use dtq::{Client, Credentials, CredentialsProvider, RedisOptions, StoreError};

#[dtq::task]
async fn double(n: u64) -> u64 {
    2 * n
}

fn connect(url: &str) -> Result<Client, StoreError> {
    let provider = CredentialsProvider::new(|| async { Ok(Credentials::new("w", std::env::var("TOKEN")?)) });
    Client::redis(url, RedisOptions::default().credentials(provider))
}

#[dtq::main(connect = connect)]
async fn main() {}
