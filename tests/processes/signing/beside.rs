//! What stands beside the signing does not stop it: readers of the log, and signals.

use std::io::Read as _;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::TIMEOUT;

/// More lines than a pipe and the queue before it hold.
const LINES: i64 = 1500;

#[test]
fn a_node_signs_while_the_reader_of_its_log_hangs_and_after_it_has_ended() {
    let mut asker = Asker::listen();
    let cluster = Cluster::new(Shape::file(1).validator_of_all(&asker.address()));
    asker.verify_with(cluster.public_key());
    let mut start = cluster.start_command(1, cluster.home(1));
    start.args(["--ends-with-parent", &std::process::id().to_string()]);
    let mut node = start.stderr(Stdio::piped()).spawn().unwrap();
    let mut signs = |height| {
        let ending = asker.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
    };
    // Nobody reads them.
    (1..=LINES).for_each(&mut signs);
    // What rotates logs sends these.
    let pid = Pid::from_child(&node);
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2, Signal::ALARM] {
        kill_process(pid, signal).unwrap();
    }
    signs(LINES + 1);
    let mut log = node.stderr.take().unwrap();
    let mut first = [0; 1];
    log.read_exact(&mut first).unwrap();
    assert_eq!(first, *b"{");
    drop(log);
    (2..=50).for_each(|height| signs(LINES + height));
    kill_process(pid, Signal::TERM).unwrap();
    assert!(node.wait().unwrap().success());
}
