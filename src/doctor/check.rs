//! The names of the checks. Their doc comments become the rows of docs/reference/codes.md.

use serde::Serialize;

/// The check that a finding belongs to. Scripts rely on its name in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// Settings, permissions, keys and state.
    Home,
    /// Settings that a [known network](../networks.md) requires.
    Network,
    /// Whether the whole key can be used, before a start.
    Key,
    /// The listen addresses, before a start.
    Ports,
    /// The path to the node of a staged key, probed without displacing its signer. Only a verified
    /// [relay](../relay.md) is `ok`, and has the field `relay`, with `chain_id`, `address` and
    /// `node`. What cannot be verified is a warning that says `unverified`.
    SignerPort,
    /// The other cosigners' reachability and certificates.
    Members,
    /// The running cosigner's reason codes and findings.
    Ready,
    /// Whether the running cosigner's status can be read.
    Status,
    /// The running and the installed version.
    Version,
    /// Clock synchronization, and the offset from other machines.
    Clock,
    /// Whether keys could leak from memory to disk through swap.
    Swap,
    /// Whether keys could leak from memory to disk in a core dump.
    CoreDumps,
    /// Synchronous write time (a warning above 10 ms, a problem above 100 ms).
    DiskWrites,
    /// Whether `state/` could lose writes or locks.
    FileSystem,
    /// Free space (a warning below 1 GiB, a problem below 100 MiB).
    FreeSpace,
    /// Whether the [boot record](../recovery.md#the-boot-record) is in memory.
    #[serde(rename = "witness")]
    BootRecord,
    /// The watermark compared with the chain's height.
    Chain,
    /// The [validator's standing](../monitoring.md#the-validators-standing), unless a finding of
    /// the running cosigner reports it (a problem only if it is tombstoned).
    Standing,
}
