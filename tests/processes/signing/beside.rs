//! A blocked or closed log pipe and stray signals do not stop signing.

use std::io::Read as _;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::wait::TIMEOUT;

/// More log lines than the pipe and the log queue hold together.
const LINES: i64 = 1500;

/// A standalone signer keeps signing while its log is not read, and after the reader closes the
/// pipe.
#[test]
fn standalone_signer_keeps_signing_when_its_log_pipe_is_full_or_closed() {
    let mut mock_node = MockNode::listen();
    let cluster = Cluster::new(ClusterSpec::file(1).shared_node(&mock_node.address()));
    mock_node.verify_with(cluster.public_key());

    let mut start = cluster.start_command(1, cluster.home(1));
    start.args(["--ends-with-parent", &std::process::id().to_string()]);
    let mut process = start.stderr(Stdio::piped()).spawn().unwrap();
    let mut signs = |height| {
        let outcome = mock_node.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
    };

    // Nothing reads the log yet, so the pipe fills up.
    (1..=LINES).for_each(&mut signs);

    // Log rotation tools send these signals.
    let pid = Pid::from_child(&process);
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2, Signal::ALARM] {
        kill_process(pid, signal).unwrap();
    }
    signs(LINES + 1);

    let mut log = process.stderr.take().unwrap();
    let mut first = [0; 1];
    log.read_exact(&mut first).unwrap();
    assert_eq!(first, *b"{");
    drop(log);
    (2..=50).for_each(|height| signs(LINES + height));

    kill_process(pid, Signal::TERM).unwrap();
    assert!(process.wait().unwrap().success());
}
