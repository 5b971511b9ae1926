//! Prepares the heap of a short command for a large input. Page faults would take a fifth of its time.

#![allow(unsafe_code, reason = "it gives advice to the allocator and the kernel")]

use nix::libc;

/// The size of a huge page. A smaller input gains nothing.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The text of a CIB and its import together take about so many times the size of the file.
const HEAP_TO_INPUT_RATIO: usize = 5;

/// Lets the heap grow in one step, and asks for huge pages there. Untouched pages cost no memory. A call that
/// fails only makes the command slower.
pub fn reserve_for_input(input_bytes: usize) {
    if input_bytes < HUGE_PAGE_BYTES {
        return;
    }
    // Large blocks come from the heap too, and it does not shrink.
    #[cfg(target_env = "gnu")]
    for (setting, value) in [(libc::M_MMAP_MAX, 0), (libc::M_TRIM_THRESHOLD, -1)] {
        // SAFETY: mallopt takes two integers.
        unsafe { libc::mallopt(setting, value) };
    }
    let mut reserved = Vec::<u8>::new();
    if reserved.try_reserve_exact(input_bytes.saturating_mul(HEAP_TO_INPUT_RATIO)).is_ok() {
        let align_offset = reserved.as_ptr().align_offset(HUGE_PAGE_BYTES);
        let aligned = &mut reserved.spare_capacity_mut()[align_offset..];
        // SAFETY: the range belongs to `room`, and this advice changes no content.
        unsafe { libc::madvise(aligned.as_mut_ptr().cast(), aligned.len(), libc::MADV_HUGEPAGE) };
    }
}
