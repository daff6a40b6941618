//! The `cosigner` binary: everything is in the library.

use std::alloc::System;

use zeroizing_alloc::ZeroAlloc;

/// Wipes all memory that is freed. Shares pass through the buffers of sled, TLS and HTTP/2, which
/// do not wipe them.
#[global_allocator]
static ALLOCATOR: ZeroAlloc<System> = ZeroAlloc(System);

fn main() -> std::process::ExitCode {
    cosigner::cli::main()
}
