//! The marker is a file in each node's directory, from the last check until the last step.
//!
//! It names the signers that were seen signing. A rerun cannot see that again, because they are
//! stopped, so it must name the same ones. The format is released.

use super::request::{DEFAULT_WATCH_SECONDS, Node, Request, Signer};

pub(super) fn path(node: &Node) -> String {
    format!("{}/cosigner-cutover.unfinished", node.directory)
}

pub(super) fn content(request: &Request) -> String {
    let list =
        |part: fn(&Signer) -> &str| request.signers.iter().map(part).collect::<Vec<_>>().join(" ");
    format!(
        "{} {} {} {} {} watch={} keep-key={}",
        request.chain,
        request.program.name(),
        list(|signer| &signer.host),
        list(|signer| &signer.unit),
        list(|signer| &signer.file),
        request.watch_seconds.unwrap_or(DEFAULT_WATCH_SECONDS),
        request.keeps_key
    )
}
