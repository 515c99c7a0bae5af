//! The data server's allocator: mimalloc for small objects, the system's for the rest.
//!
//! mimalloc takes a tenth off the CPU time of a small write. But it returns memory by `madvise`, which fails in a process that has
//! locked its memory. The system's allocator unmaps large allocations, so these stay with it.
//!
//! Small objects and the blocks of small buffers lie on huge pages where the kernel has them: a write touches many
//! cold pages, and each costs a walk of the page tables.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};

use mimalloc::MiMalloc;
use sds_api::buf::HUGE_PAGE_BYTES;

/// Includes the nodes of B-trees, but no aligned buffer.
const SMALL_BYTES_MAX: usize = 4095;

/// The threshold with which glibc begins.
const MAPPED_BYTES_MIN: i32 = 128 << 10;

/// See the module.
pub struct Allocator;

fn is_small(size: usize) -> bool {
    size <= SMALL_BYTES_MAX
}

/// Keeps the memory of freed small objects for reuse. mimalloc would return all of it in one later call: after a large
/// device was closed, that took 140 ms in a step of the event loop (I45). To be called before there are threads.
pub fn keep_freed_memory() {
    // SAFETY: it sets a number, and no other thread reads it yet.
    unsafe { mimalloc::sys::mi_option_set(mimalloc::sys::mi_option_purge_delay, -1) }
}

/// Gives each large allocation a mapping of its own, which goes when it is freed.
///
/// By default, glibc stops doing that once such an allocation was freed, and uses its heaps. There it cannot reuse the hole of an aligned
/// buffer for another one of the same size, so the heaps grow with each buffer that the pool does not keep.
pub fn map_large_allocations() {
    // SAFETY: it sets a number under the allocator's lock.
    let is_set = unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN) } == 1;
    assert!(is_set, "glibc takes its own default as a threshold");
}

/// Zeroed memory that is aligned to a huge page.
///
/// # Safety
/// As for [`GlobalAlloc::alloc`].
unsafe fn zeroed_on_huge_pages(layout: Layout) -> *mut u8 {
    // SAFETY: the caller keeps the contract. The advice changes no content, and both calls stay within the allocation.
    unsafe {
        let pointer = System.alloc(layout);
        if !pointer.is_null() {
            // It fails on a kernel without huge pages. Small pages then serve as well.
            libc::madvise(pointer.cast(), layout.size(), libc::MADV_HUGEPAGE);
            pointer.write_bytes(0, layout.size());
        }
        pointer
    }
}

// SAFETY: the size alone chooses the allocator, so memory goes back to the one that it came from.
unsafe impl GlobalAlloc for Allocator {
    // SAFETY: the trait asks for it; the contract is passed on.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract, which is the same.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    // SAFETY: the trait asks for it; the contract is passed on.
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe {
            if is_small(layout.size()) {
                MiMalloc.alloc_zeroed(layout)
            } else if layout.align() == HUGE_PAGE_BYTES {
                zeroed_on_huge_pages(layout)
            } else {
                System.alloc_zeroed(layout)
            }
        }
    }

    // SAFETY: the trait asks for it; the contract is passed on.
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above, and the layout is that of the allocation.
        unsafe {
            if is_small(layout.size()) { MiMalloc.dealloc(pointer, layout) } else { System.dealloc(pointer, layout) }
        }
    }

    // SAFETY: the trait asks for it; the contract is passed on.
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as above. The caller promises that the new size is valid with this alignment, and a new allocation does not overlap
        // the old one.
        unsafe {
            match (is_small(layout.size()), is_small(size)) {
                (true, true) => MiMalloc.realloc(pointer, layout, size),
                (false, false) => System.realloc(pointer, layout, size),
                _ => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(pointer, layout.size().min(size));
                        self.dealloc(pointer, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    #[test]
    fn an_allocation_keeps_its_content_when_it_moves_between_the_two_allocators() {
        let mut bytes = Vec::new();
        (0..3 * SMALL_BYTES_MAX).for_each(|index| bytes.push(index as u8));
        for length in [2 * SMALL_BYTES_MAX, SMALL_BYTES_MAX, 100] {
            bytes.truncate(length);
            bytes.shrink_to_fit();
            assert!(bytes.iter().enumerate().all(|(index, byte)| *byte == index as u8), "{length}");
        }
    }
}
