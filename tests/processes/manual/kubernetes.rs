//! The manual's Kubernetes commands on both layouts of a volume, without Kubernetes.
//!
//! The signer is standalone, so that only its own state can refuse a conflicting vote. User
//! namespaces make the pods' user 65532, who therefore owns the volume. `tests/package/containers`
//! covers volumes that root owns.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::page;
use support::cluster::{Cluster, ClusterSpec, binary, command_of};
use support::code::root;
use support::mock_node::{Kind, MockNode, NodeRequest};
use support::refusal::assert_refused;
use support::secret;
use support::votes::signs;

const PAGE: &str = "deploy/kubernetes/README.md";
const MOUNT_PATH: &str = "/var/lib/cosigner";

/// Runs its arguments as the image's user, with the image's user database and the volume.
const POD: &str = r#"
for file in passwd group nsswitch.conf; do mount --bind "$DEPLOY/container/etc/$file" "/etc/$file"; done
mount -t tmpfs tmpfs /var/lib
mkdir /var/lib/cosigner
mount --bind "$VOLUME" /var/lib/cosigner
exec unshare --map-user=65532 --map-group=65532 "$@"
"#;

/// A stand-in that runs the command of `kubectl exec` in place, with a pipe as its input.
const KUBECTL: &str = r#"
kubectl() { while [[ $1 != -- ]]; do shift; done; shift; cat | "$@"; }
cosigner() { "$BINARY" "$@"; }
"#;

/// An empty volume, and a signer whose home directory is still in `shares/cosigner-1`.
struct Deployment {
    cluster: Cluster,
    node: MockNode,
    volume: PathBuf,
    /// The value of `COSIGNER_HOME` in the pod.
    home: String,
}

impl Deployment {
    fn new(volume_mode: u32) -> Self {
        let mut node = MockNode::listen();
        let cluster = Cluster::new(ClusterSpec::file(1).shared_node(&node.address()));
        node.verify_with(cluster.public_key());

        let volume = cluster.directory().join("volume");
        fs::create_dir(&volume).unwrap();
        fs::set_permissions(&volume, Permissions::from_mode(volume_mode)).unwrap();
        Self { cluster, node, volume, home: home_in_manifest() }
    }

    fn pod(&self, script: &str) -> Command {
        let mut pod = command_of(Path::new("unshare"));
        pod.args(["--map-root-user", "--mount", "sh", "-ec", POD, "sh"]);
        pod.args(["bash", "-ec", &format!("{KUBECTL}{script}")]);
        pod.env("DEPLOY", root().join("deploy")).env("VOLUME", &self.volume);
        pod.env("BINARY", binary()).env("COSIGNER_HOME", &self.home);
        pod.current_dir(self.cluster.directory());
        pod
    }

    fn run(&self, script: &str) -> Output {
        self.pod(script).output().unwrap()
    }

    #[track_caller]
    fn run_ok(&self, script: &str) {
        let output = self.run(script);
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn load_at_root(&self) {
        self.run_ok(&format!("(cd shares/cosigner-1 && tar -cf - *) | tar -xpf - -C {MOUNT_PATH}"));
    }

    fn start(&mut self) {
        let start = self.pod(r#"exec "$BINARY" start"#);
        self.cluster.start_by(1, start);
    }

    /// Asserts that a new pod refuses another block at `last`, and signs the next height.
    #[track_caller]
    fn assert_resumes_after(&mut self, last: i64) {
        self.cluster.terminate(1);
        self.start();
        let conflict = NodeRequest::new(Kind::Precommit, last, [2; 32]);
        assert_refused(&self.cluster, &mut self.node, &conflict);
        signs(&mut self.node, last + 1);
    }

    #[track_caller]
    fn assert_start_refused(&self, expected: &str) {
        let output = self.run(r#"timeout 30 "$BINARY" start"#);
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}

/// Reads `COSIGNER_HOME` from the manifest, and checks that both pods mount the volume as [`POD`]
/// does.
fn home_in_manifest() -> String {
    let [cosigner, loader] =
        ["cosigner", "load-home"].map(|name| page::text(&format!("deploy/kubernetes/{name}.yaml")));
    let mount = format!("{{ name: home, mountPath: {MOUNT_PATH} }}");
    assert!(cosigner.contains(&mount) && loader.contains(&mount));

    let (_, rest) = cosigner.split_once("name: COSIGNER_HOME, value: ").unwrap();
    rest.split_whitespace().next().unwrap().to_owned()
}

/// The manual's command that loads the home directory of cosigner 1.
fn load_command() -> String {
    let block = page::block(PAGE, "kubectl apply -f deploy/kubernetes/cosigner.yaml");
    let block = block.replace("\\\n", " ");
    block.lines().find(|line| line.contains("tar -cf")).unwrap().replace("$i", "1")
}

#[test]
#[ignore = "needs user namespaces; step: tools"]
fn home_on_a_world_writable_volume_signs_and_can_be_backed_up() {
    let mut deployment = Deployment::new(0o2777);
    deployment.run_ok(&load_command());
    deployment.start();
    signs(&mut deployment.node, 5);

    assert!(!deployment.run(&load_command()).status.success(), "loaded twice");
    deployment.assert_resumes_after(5);

    secret::write(deployment.cluster.directory().join("passphrase"), "correct horse battery");
    deployment.run_ok(&page::block(PAGE, "umask 077\nkubectl"));
    // This succeeds only if the file can be decrypted, and is current.
    deployment.run_ok("cosigner backup --passphrase-file passphrase --out cosigner-1.backup");
}

#[test]
#[ignore = "needs user namespaces; step: tools"]
fn home_at_the_volumes_root_keeps_its_state_and_excludes_a_second_home() {
    let mut deployment = Deployment::new(0o2775);
    deployment.load_at_root();
    // Earlier manifests leave the image's setting in place.
    deployment.home = MOUNT_PATH.to_owned();
    deployment.start();
    signs(&mut deployment.node, 5);

    deployment.home = home_in_manifest();
    deployment.assert_resumes_after(5);
    assert!(!deployment.run(&load_command()).status.success(), "loaded twice");
    assert!(!deployment.volume.join("home").exists());

    deployment.run_ok("mkdir -m 0700 $COSIGNER_HOME");
    deployment.assert_resumes_after(6);

    deployment.cluster.terminate(1);
    deployment.run_ok("cp -a shares/cosigner-1/. $COSIGNER_HOME");
    deployment.assert_start_refused("both /var/lib/cosigner and");
    fs::remove_file(deployment.volume.join("cosigner.toml")).unwrap();
    deployment.assert_start_refused("both /var/lib/cosigner and");
}

#[test]
#[ignore = "needs user namespaces; step: tools"]
fn home_at_a_world_writable_root_is_refused_until_it_is_moved() {
    let mut deployment = Deployment::new(0o777);
    deployment.load_at_root();
    deployment.assert_start_refused("mode 0777");

    deployment.run_ok(&format!(
        "cd {MOUNT_PATH} && files=(*) && mkdir -m 0700 home && mv \"${{files[@]}}\" home"
    ));
    deployment.start();
    signs(&mut deployment.node, 5);
}
