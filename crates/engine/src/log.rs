//! The log macros of the crates above the core.
//!
//! Operators filter by targets such as `cosigner::raft`, and log lines show them. These macros are
//! those of `tracing`, with a target that does not depend on the crate in which a module lives.

#[doc(hidden)]
pub use tracing;

/// The start of a module path, and its replacement in the target. The first match applies.
const PREFIXES: &[(&str, &str)] = &[
    ("cosigner_daemon::raft", "cosigner::raft"),
    ("cosigner_daemon::service_host", "cosigner::node::service"),
    ("cosigner_daemon::service", "cosigner::service"),
    ("cosigner_daemon", "cosigner::node"),
    ("cosigner_engine", "cosigner"),
    ("cosigner_home", "cosigner"),
    ("cosigner_monitor", "cosigner::ops"),
    ("cosigner_net::node", "cosigner::validator"),
    ("cosigner_net", "cosigner"),
];

/// A longer target fails to compile.
const MAX_TARGET_BYTES: usize = 96;

/// The log target of a module. `tracing` needs it as a constant.
pub struct Target {
    bytes: [u8; MAX_TARGET_BYTES],
    length: usize,
}

impl Target {
    pub const fn new(module_path: &str) -> Self {
        let empty = Self { bytes: [0; MAX_TARGET_BYTES], length: 0 };
        let mut prefixes = PREFIXES;
        while let [(prefix, replacement), others @ ..] = prefixes {
            // `==` and `strip_prefix` are not `const`.
            if let Some((start, rest)) = module_path.split_at_checked(prefix.len())
                && start.eq_ignore_ascii_case(prefix)
            {
                return empty.append(replacement).append(rest);
            }
            prefixes = others;
        }
        empty.append(module_path)
    }

    const fn append(mut self, text: &str) -> Self {
        let (_, unused) = self.bytes.split_at_mut(self.length);
        unused.split_at_mut(text.len()).0.copy_from_slice(text.as_bytes());
        self.length += text.len();
        self
    }

    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(target) => target,
            Err(_) => "cosigner",
        }
    }
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_event {
    ($level:ident, target: $target:expr, $($fields:tt)+) => {
        $crate::log::tracing::event!(target: $target, $crate::log::tracing::Level::$level, $($fields)+)
    };
    ($level:ident, $($fields:tt)+) => {{
        const TARGET: &str = $crate::log::Target::new(module_path!()).as_str();
        $crate::log_event!($level, target: TARGET, $($fields)+)
    }};
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_error {
    ($($arguments:tt)+) => { $crate::log_event!(ERROR, $($arguments)+) };
}
pub use log_error as error;

#[doc(hidden)]
#[macro_export]
macro_rules! log_warn {
    ($($arguments:tt)+) => { $crate::log_event!(WARN, $($arguments)+) };
}
pub use log_warn as warn;

#[doc(hidden)]
#[macro_export]
macro_rules! log_info {
    ($($arguments:tt)+) => { $crate::log_event!(INFO, $($arguments)+) };
}
pub use log_info as info;

#[doc(hidden)]
#[macro_export]
macro_rules! log_debug {
    ($($arguments:tt)+) => { $crate::log_event!(DEBUG, $($arguments)+) };
}
pub use log_debug as debug;

#[doc(hidden)]
#[macro_export]
macro_rules! log_trace {
    ($($arguments:tt)+) => { $crate::log_event!(TRACE, $($arguments)+) };
}
pub use log_trace as trace;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_keep_their_released_targets() {
        for (module, target) in [
            ("cosigner_daemon::raft::handle", "cosigner::raft::handle"),
            ("cosigner_daemon::service::worker", "cosigner::service::worker"),
            ("cosigner_daemon::service_host", "cosigner::node::service"),
            ("cosigner_daemon::start", "cosigner::node::start"),
            ("cosigner_engine::signing::engine", "cosigner::signing::engine"),
            ("cosigner_home::rollback::places", "cosigner::rollback::places"),
            ("cosigner_monitor::line", "cosigner::ops::line"),
            ("cosigner_net::node::serve", "cosigner::validator::serve"),
            ("cosigner_net::peer::dial", "cosigner::peer::dial"),
            ("cosigner::relay", "cosigner::relay"),
        ] {
            assert_eq!(Target::new(module).as_str(), target);
        }
    }
}
