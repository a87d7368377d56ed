//! Measures a phase inside the process of a case.

use std::time::Instant;

use anyhow::Result;

use super::case::{Measure, Phase};
use crate::child;

pub(super) struct Stopwatch {
    phase: Phase,
    began: Instant,
    before: Option<Used>,
}

/// What this process has used.
struct Used {
    /// Includes the commands that have ended.
    cpu_us: f64,
    peak_memory: f64,
}

impl Stopwatch {
    pub(super) async fn start(phase: Phase) -> Result<Self> {
        child::checkpoint().await?;
        if cfg!(target_os = "linux") {
            // Resets the peak memory to the current memory.
            std::fs::write("/proc/self/clear_refs", "5")?;
        }
        Ok(Self { phase, before: used()?, began: Instant::now() })
    }

    /// Reports the time. The other figures also include `clean_up`, such as the last settlements of stopping workers.
    pub(super) async fn stop_with(self, clean_up: impl Future<Output = Result<()>>) -> Result<()> {
        self.report(Measure::Time, self.began.elapsed().as_secs_f64() * 1e6);
        clean_up.await?;
        if let (Some(before), Some(after)) = (&self.before, used()?) {
            self.report(Measure::ProcessCpu, after.cpu_us - before.cpu_us);
            self.report(Measure::Memory, (after.peak_memory - before.peak_memory).max(0.0));
        }
        child::checkpoint().await
    }

    pub(super) async fn stop(self) -> Result<()> {
        self.stop_with(async { Ok(()) }).await
    }

    pub(super) fn report(&self, measure: Measure, value: f64) {
        child::send((self.phase, measure, value));
    }
}

#[cfg(target_os = "linux")]
fn used() -> Result<Option<Used>> {
    let process = procfs::process::Process::myself()?;
    let stat = process.stat()?;
    let commands_us = (stat.cutime + stat.cstime) as f64 * 1e6 / procfs::ticks_per_second() as f64;
    let own = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Ok(Some(Used {
        cpu_us: own.tv_sec as f64 * 1e6 + own.tv_nsec as f64 / 1e3 + commands_us,
        peak_memory: process.status()?.vmhwm.unwrap_or(0) as f64 * 1024.0,
    }))
}

#[cfg(not(target_os = "linux"))]
fn used() -> Result<Option<Used>> {
    Ok(None)
}
