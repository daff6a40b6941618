//! Wipes the stack after work on a secret, so that a reshare leaves nothing of the retired share.
//!
//! Secrets live on the heap, where the binary's allocator wipes whatever is freed, including the
//! buffers of libraries. Arithmetic and hashing still copy them to the stack, and an idle thread
//! would keep those copies indefinitely. The work therefore runs in frames of its own, which are
//! overwritten when it returns.
//!
//! Its result must not hold a secret by value. Registers are not wiped, and the depths are
//! estimates, which `tests/processes/membership/retired_shares.rs` checks on real processes.

use zeroize::zeroize_stack;

/// Covers a nonce or a signature share. Every vote pays for this several times.
const SIGNING_DEPTH: usize = 32 << 10;

/// Covers dealing, and the database of `keys/`.
const MAX_DEPTH: usize = 256 << 10;

/// Runs `work`, and then wipes the stack that it has used.
pub fn with_wiped_stack<T>(work: impl FnOnce() -> T) -> T {
    let result = in_own_frame(work);
    zeroize_stack::<MAX_DEPTH>();
    result
}

/// Like [`with_wiped_stack`], for the shallow arithmetic of one signature.
pub(crate) fn with_wiped_signing_stack<T>(work: impl FnOnce() -> T) -> T {
    let result = in_own_frame(work);
    zeroize_stack::<SIGNING_DEPTH>();
    result
}

#[inline(never)]
fn in_own_frame<T>(work: impl FnOnce() -> T) -> T {
    work()
}
