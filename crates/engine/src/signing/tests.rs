//! Tests of the signing engine in simulated clusters. Each cluster runs in one thread, and the test
//! controls its network, disks and clock. Start with `tests/support/src/driver` and `cluster.rs`.

mod absent;
mod begin;
mod bls;
mod cheats;
mod cheats_stop;
mod cheats_walks;
mod cluster;
mod commands;
mod deputies;
#[path = "../../../../tests/support/src/driver/mod.rs"]
mod driver;
mod extensions;
mod failover;
mod gates;
mod generations;
mod key_states;
mod let_go;
mod members;
mod placement;
mod planned_stop;
mod process;
mod raw;
mod raw_whole;
mod recovery;
mod recovery_answers;
mod recovery_asking;
mod recovery_lies;
mod recovery_rollback;
mod recovery_walks;
mod signatures;
mod stale_approvals;
#[path = "../../../../tests/support/src/starts.rs"]
mod starts;
mod suspects;
mod testimony;
mod vote_encoding;
mod whole;

pub(crate) use driver::TestRng;
