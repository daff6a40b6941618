//! Event counters, printed as a table at the end of a run.

use std::collections::BTreeMap;
use std::fmt;

macro_rules! counters {
    ($($name:ident: $what:literal,)*) => {
        /// The counters of one schedule, or the totals of many.
        #[derive(Clone, Debug, Default)]
        pub struct Stats {
            $(pub $name: u64,)*
            /// The longest time to sign a fresh vote after the faults, in microseconds.
            pub slowest_fresh: u64,
            /// The seed of the schedule with that slowest vote.
            pub slowest_seed: u64,
            /// How often the general operator has tried each action, and how often it succeeded.
            pub actions: BTreeMap<String, [u64; 2]>,
        }

        impl Stats {
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
                for (name, [tried, succeeded]) in &other.actions {
                    let counts = self.actions.entry(name.clone()).or_default();
                    *counts = [counts[0] + tried, counts[1] + succeeded];
                }
                if other.slowest_fresh > self.slowest_fresh {
                    (self.slowest_fresh, self.slowest_seed) = (other.slowest_fresh, other.slowest_seed);
                }
            }
        }

        impl fmt::Display for Stats {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                $(writeln!(f, "{:<44}{:>14}", $what, self.$name)?;)*
                for (name, [tried, succeeded]) in &self.actions {
                    writeln!(f, "{name:<44}{succeeded:>14} of {tried}")?;
                }
                let slowest = self.slowest_fresh as f64 / 1e6;
                writeln!(f, "{:<44}{slowest:>14.3}", "slowest fresh vote after the faults, s")?;
                write!(f, "{:<44}{:>14}", "seed of that schedule", self.slowest_seed)
            }
        }
    };
}

counters! {
    schedules: "schedules",
    with_malicious: "of them with a malicious member",
    events: "events",
    key_commands: "begin, resume and chain commands",
    lifted_stops: "stops that a playbook imposed and lifted",
    messages: "messages delivered",
    requests: "requests",
    examined: "own votes examined by the chain check",
    denials: "single denials of them",
    signed: "signed",
    deputies: "of them through a deputy",
    hedged: "of them with more than one signing set",
    repeated: "repeated",
    denied: "denied",
    failed: "failed",
    raw: "raw bytes signed",
    extensions: "extensions signed",
    given: "shares and approvals given",
    key_uses: "uses of whole keys",
    places: "heights, rounds and steps signed",
    starts: "starts",
    proven_starts: "of them proven by the boot record",
    refused_starts: "starts that were refused",
    probes: "verdicts on stale images",
    state_commands: "state commands",
    successful_state_commands: "of them successful",
    recoveries: "state recoveries finished",
    superseded: "processes superseded",
    crashes: "crashes",
    planned_stops: "stop records written",
    power_cuts: "power cuts",
    torn: "torn writes",
    writes: "watermark writes",
    failed_writes: "failed writes",
    full_disks: "full disks",
    roll_backs: "disks rolled back",
    clones: "disks cloned",
    damages: "slots damaged",
    replaced: "machines replaced",
    rejoined: "rejoins after lost state",
    interrupted_recoveries: "crashes during cluster recoveries",
    trusted: "disks trusted",
    handed_over_keys: "keys handed over to another signer",
    removed_chains: "chains taken out of a member's settings",
    activated_keys: "keys that began after their old signer",
    aborted_migrations: "old signers that were started again",
    reshares: "changes of shares finished",
    holders_changed: "of them with other holders",
    leaders: "changes of leader",
    handed_over: "leaders that gave leadership up",
    partitions: "partitions",
    lost: "messages lost",
    doubled: "messages doubled",
    replayed: "messages replayed",
    tampered: "messages corrupted by a malicious member",
    injections: "injections by a malicious member",
    chain_votes: "votes of the general operator's chains",
    other_signer_votes: "votes of their other signers",
    node_phases: "schedules with a node phase",
    hiccups: "hiccups",
    stages: "stages of persistent faults",
    node_votes: "votes that the node got",
    relayed_votes: "of them through a relay",
    node_lost_votes: "votes that the node lost",
    node_connections: "connections that the node accepted",
    handovers: "connections moved by placement",
    leader_transfers: "leaders moved by placement",
    dead_entries: "dead backlog entries",
    exhausted_requests: "requests that used up their tries",
}
