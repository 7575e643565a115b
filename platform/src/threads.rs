//! What the kernel tells of the threads of this process.

use std::time::Duration;

/// The number under which the kernel tells of the calling thread; 0: this system does not.
#[inline]
pub fn this_thread() -> u32 {
    fn ask() -> Option<u32> {
        std::fs::read_link("/proc/thread-self").ok()?.file_name()?.to_str()?.parse().ok()
    }
    thread_local!(static NUMBER: u32 = ask().unwrap_or(0));
    NUMBER.with(|number| *number)
}

/// What a thread has used so far, if the kernel tells.
pub fn processor_time(thread: u32) -> Option<Duration> {
    let exact = || of_thread(thread, "schedstat")?.split(' ').next()?.parse().ok();
    // A kernel that keeps no such statistics has no such file, or zeros in it.
    exact().filter(|ns| *ns > 0).map(Duration::from_nanos).or_else(|| coarse_time(thread))
}

fn coarse_time(thread: u32) -> Option<Duration> {
    /// `USER_HZ` is 100.
    const TICK_MS: u64 = 10;
    let text = of_thread(thread, "stat")?;
    // utime and stime, the fields 14 and 15; the second one is a name in brackets.
    let ticks = text.rsplit_once(") ")?.1.split(' ').skip(11).take(2).map(str::parse::<u64>);
    Some(Duration::from_millis(ticks.sum::<Result<u64, _>>().ok()? * TICK_MS))
}

fn of_thread(thread: u32, file: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/self/task/{thread}/{file}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_tells_how_long_a_thread_has_worked() {
        let thread = this_thread();
        let before = processor_time(thread).expect("the file is there");
        let mut number = 1u64;
        while processor_time(thread).expect("still") < before + Duration::from_millis(5) {
            number = std::hint::black_box(number.wrapping_mul(3));
        }
        while coarse_time(thread).unwrap() < before + Duration::from_millis(50) {
            assert!(processor_time(thread).unwrap() < before + Duration::from_secs(1));
        }
        assert!(processor_time(thread).unwrap() >= before + Duration::from_millis(30));
    }
}
