//! The slots of a cluster: the slot of a key, and the primary of each slot.

use std::ops::RangeInclusive;

use redis::Value;

use super::address::Host;
use crate::reply;

/// Returns the slot of a key of dtq, which is the CRC-16/XMODEM of its hash tag modulo 16384.
pub(crate) fn of(key: &[u8]) -> u16 {
    let tag = key.split(|byte| matches!(byte, b'{' | b'}')).nth(1).unwrap_or(key);
    crc16_xmodem(tag) % 16384
}

fn crc16_xmodem(bytes: &[u8]) -> u16 {
    const POLYNOMIAL: u16 = 0x1021;
    let mut crc = 0_u16;
    for &byte in bytes {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ POLYNOMIAL };
        }
    }
    crc
}

/// The reply to CLUSTER SLOTS.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// The primary of each range, in the order of the slots.
    ranges: Vec<(RangeInclusive<u16>, Host)>,
    replicas: Vec<Host>,
}

impl Slots {
    /// Parses the reply of the node `from`.
    pub(crate) fn read(answer: Value, from: &Host) -> Option<Self> {
        let number = |value: Value| u16::try_from(reply::int(&value)?).ok();
        let host = |value| {
            let mut parts = reply::list(value)?.into_iter();
            // A node without a host name has that of the node that replied.
            let name = reply::text(parts.next()?).filter(|name| !name.is_empty());
            Some(Host { name: name.unwrap_or_else(|| from.name.clone()), port: number(parts.next()?)? })
        };
        let mut slots = Self::default();
        for range in reply::list(answer)? {
            let mut parts = reply::list(range)?.into_iter();
            let first_slot = number(parts.next()?)?;
            let last_slot = number(parts.next()?)?;
            let primary = host(parts.next()?)?;
            slots.ranges.push((first_slot..=last_slot, primary));
            slots.replicas.extend(parts.filter_map(host));
        }
        slots.ranges.sort_by_key(|(range, _)| *range.start());
        Some(slots)
    }

    /// Returns the primary of a slot, or `None` if no node serves it.
    pub(crate) fn primary(&self, slot: u16) -> Option<&Host> {
        let (range, host) = self.ranges.get(self.ranges.partition_point(|(range, _)| *range.end() < slot))?;
        if range.contains(&slot) { Some(host) } else { None }
    }

    /// Returns the primary of each range.
    pub(crate) fn primaries(&self) -> impl Iterator<Item = &Host> {
        self.ranges.iter().map(|(_, host)| host)
    }

    /// Returns the primary and the replicas of each range.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Host> {
        self.primaries().chain(&self.replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hash_tag_decides_the_slot() {
        // The check value of CRC-16/XMODEM.
        assert_eq!(of(b"dtq:{123456789}:wake"), 0x31C3);
    }

    #[test]
    fn slots_may_be_unordered_or_missing_and_nodes_without_a_host_name() {
        let answer = b"*2\r\n*3\r\n:20\r\n:29\r\n*2\r\n+b\r\n:2\r\n*3\r\n:0\r\n:9\r\n*2\r\n$-1\r\n:1\r\n";
        let slots =
            Slots::read(redis::parse_redis_value(answer).unwrap(), &Host { name: "a".into(), port: 7 }).unwrap();
        let found = [0, 9, 10, 20, 30].map(|slot| slots.primary(slot).map(Host::to_string).unwrap_or_default());
        assert_eq!(found, ["a:1", "a:1", "", "b:2", ""]);
    }
}
