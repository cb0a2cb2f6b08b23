//! How long a limit can go without a look. Hundreds of idle computes that all look often keep a processor busy.

use std::time::Duration;

const LONGEST: Duration = Duration::from_secs(3);
/// More than disks take.
pub const DISK_BYTES_PER_S: u64 = 8 << 30;
/// More than one processor fills.
pub const MEMORY_BYTES_PER_S: u64 = 2 << 30;

/// The time in which `room_bytes` could be used up, and `shortest` near the limit.
pub fn for_room(room_bytes: u64, bytes_per_s: u64, shortest: Duration) -> Duration {
    Duration::from_millis(room_bytes / (bytes_per_s / 1000)).clamp(shortest, LONGEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_are_rare_only_far_from_the_limit() {
        let pause = |room| for_room(room, DISK_BYTES_PER_S, Duration::from_millis(250)).as_millis();
        assert_eq!([0, 1 << 30, 8 << 30, u64::MAX].map(pause), [250, 250, 1000, 3000]);
    }
}
