//! The memory allocator. It is set in the library, so that benchmarks use it too.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Returns freed memory to the operating system now, instead of after ten seconds.
pub fn release_freed_memory() {
    // SAFETY: the name ends with a zero, and this command neither takes nor returns anything.
    let failed = unsafe {
        let nothing = std::ptr::null_mut();
        tikv_jemalloc_sys::mallctl(c"arena.4096.purge".as_ptr(), nothing, nothing.cast(), nothing, 0)
    };
    debug_assert_eq!(failed, 0, "the allocator does not know the command");
}
