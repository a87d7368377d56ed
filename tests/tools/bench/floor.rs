//! The cost of the plain stream commands, with the same client crate and the same batches, for comparison.

use std::time::{Duration, Instant};

use dtq_tests::RedisServer;
use redis::aio::MultiplexedConnection;

use crate::options::Args;
use crate::usage::cpu_us;

/// Server CPU per task, and rates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Floor {
    pub(crate) enqueue: Pace,
    pub(crate) drain: Pace,
    /// One XADD after the other.
    pub(crate) single: Pace,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) cpu_us: f64,
    pub(crate) per_second: f64,
}

const BATCH: usize = 128;
const STREAM: &str = "floor";
const GROUP: &str = "workers";
const SINGLES: usize = 10_000;

impl Floor {
    /// Sends the commands to `url`. The CPU time is read from the server directly.
    pub(crate) async fn measure(server: &RedisServer, url: &str, args: &Args) -> anyhow::Result<Self> {
        let client = redis::Client::open(url)?;
        let mut connection = client.get_multiplexed_async_connection().await?;
        let body = "x".repeat(args.payload);
        let began = Stopwatch::start(server)?;
        for _ in 0..SINGLES {
            add(&body).exec_async(&mut connection).await?;
        }
        let single = began.stop(server, SINGLES)?;
        redis::cmd("DEL").arg(STREAM).exec_async(&mut connection).await?;
        redis::cmd("XGROUP").arg(&["CREATE", STREAM, GROUP, "0", "MKSTREAM"]).exec_async(&mut connection).await?;

        let began = Stopwatch::start(server)?;
        for start in (0..args.tasks).step_by(BATCH) {
            let mut batch = redis::pipe();
            for _ in start..args.tasks.min(start + BATCH) {
                batch.add_command(add(&body)).ignore();
            }
            batch.exec_async(&mut connection).await?;
        }
        let enqueue = began.stop(server, args.tasks)?;

        let began = Stopwatch::start(server)?;
        while drain(&mut connection).await? {}
        let drain = began.stop(server, args.tasks)?;
        Ok(Self { enqueue, drain, single })
    }
}

/// The time from each XADD until a blocked XREADGROUP returns its entry: milliseconds, in rising order.
pub(crate) async fn pickup(url: &str, args: &Args, rate: f64, tasks: usize) -> anyhow::Result<Vec<f64>> {
    let client = redis::Client::open(url)?;
    let mut sender = client.get_multiplexed_async_connection().await?;
    let mut reader = client.get_multiplexed_async_connection().await?;
    redis::cmd("XGROUP").arg(&["CREATE", STREAM, GROUP, "0", "MKSTREAM"]).exec_async(&mut sender).await?;
    let reading = tokio::spawn(async move {
        let mut read = Vec::with_capacity(tasks);
        while read.len() < tasks {
            let ids = read_ids(&mut reader, &["BLOCK", "100"]).await?;
            read.extend(ids.iter().map(|_| Instant::now()));
            if !ids.is_empty() {
                settle(&mut reader, &ids).await?;
            }
        }
        anyhow::Ok(read)
    });
    let body = "x".repeat(args.payload);
    let began = Instant::now();
    let mut sent = Vec::with_capacity(tasks);
    for number in 0..tasks {
        tokio::time::sleep_until((began + Duration::from_secs_f64(number as f64 / rate)).into()).await;
        sent.push(Instant::now());
        add(&body).exec_async(&mut sender).await?;
    }
    let read = reading.await??;
    let mut times: Vec<f64> =
        read.iter().zip(&sent).map(|(read, sent)| read.duration_since(*sent).as_secs_f64() * 1000.0).collect();
    times.sort_by(f64::total_cmp);
    Ok(times)
}

fn add(body: &str) -> redis::Cmd {
    let mut add = redis::cmd("XADD");
    add.arg(STREAM).arg("*").arg("p").arg(body);
    add
}

/// Reads, acknowledges and deletes one batch; false when there was none.
async fn drain(connection: &mut MultiplexedConnection) -> anyhow::Result<bool> {
    let ids = read_ids(connection, &[]).await?;
    if !ids.is_empty() {
        settle(connection, &ids).await?;
    }
    Ok(!ids.is_empty())
}

async fn read_ids(connection: &mut MultiplexedConnection, block: &[&str]) -> anyhow::Result<Vec<String>> {
    let mut read = redis::cmd("XREADGROUP");
    read.arg(&["GROUP", GROUP, "one", "COUNT"]).arg(BATCH).arg(block).arg(&["STREAMS", STREAM, ">"]);
    let reply = read.query_async::<Option<redis::streams::StreamReadReply>>(connection).await?;
    Ok(reply.into_iter().flat_map(|reply| reply.keys).flat_map(|key| key.ids).map(|entry| entry.id).collect())
}

async fn settle(connection: &mut MultiplexedConnection, ids: &[String]) -> anyhow::Result<()> {
    let mut settle = redis::pipe();
    settle.cmd("XACK").arg(STREAM).arg(GROUP).arg(ids).ignore();
    settle.cmd("XDEL").arg(STREAM).arg(ids).ignore();
    Ok(settle.exec_async(connection).await?)
}

struct Stopwatch {
    began: Instant,
    cpu_us: f64,
}

impl Stopwatch {
    fn start(server: &RedisServer) -> anyhow::Result<Self> {
        let cpu_us = cpu_us(server)?;
        Ok(Self { began: Instant::now(), cpu_us })
    }

    fn stop(self, server: &RedisServer, tasks: usize) -> anyhow::Result<Pace> {
        let time = self.began.elapsed().max(Duration::from_nanos(1));
        let tasks = tasks as f64;
        Ok(Pace { cpu_us: (cpu_us(server)? - self.cpu_us) / tasks, per_second: tasks / time.as_secs_f64() })
    }
}
