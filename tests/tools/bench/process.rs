//! The resources that a process has used. Zero where the system does not report them.

use std::fs::read_to_string;

/// The CPU time of all threads of this process, in microseconds.
pub(crate) fn cpu_us() -> f64 {
    cpu_us_in(&read_to_string("/proc/self/stat").unwrap_or_default())
}

/// The same for another process, which may have exited but not been waited for.
pub(crate) fn cpu_us_of(process: u32) -> f64 {
    cpu_us_in(&read_to_string(format!("/proc/{process}/stat")).unwrap_or_default())
}

/// The memory of this process in bytes.
pub(crate) fn resident() -> u64 {
    memory("/proc/self/status", "VmRSS:")
}

/// The most memory that another process has used, in bytes.
pub(crate) fn peak_resident_of(process: u32) -> u64 {
    memory(&format!("/proc/{process}/status"), "VmHWM:")
}

fn memory(file: &str, field: &str) -> u64 {
    let status = read_to_string(file).unwrap_or_default();
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB"));
    value.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// Fields 14 and 15, in hundredths of a second.
fn cpu_us_in(stat: &str) -> f64 {
    // The second field may contain spaces, and ends with a parenthesis. The third one is not a number, so the first one
    // here is the fourth.
    let fields: Vec<f64> = stat.rsplit(')').next().unwrap_or_default().split(' ').flat_map(str::parse).collect();
    match fields.get(10..12) {
        Some(times) => times.iter().sum::<f64>() * 1e4,
        None => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_behind_a_name_with_spaces_and_parentheses() {
        let stat = "71 (a) b (c) S 4 5 6 7 8 9 10 11 12 13 140 15 16 17 20 0";
        assert_eq!(cpu_us_in(stat), 155.0 * 1e4);
        assert_eq!(cpu_us_in(""), 0.0);
    }
}
