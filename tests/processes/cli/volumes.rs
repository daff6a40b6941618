//! Homes on volumes that are late, mounted inside the home, or failing.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;

use support::ceremony::{self, CommandOutput};
use support::cluster::{binary, command_of};
use support::secret;

/// Runs the binary on a home after the shell commands in `mounts`, which get `$HOME_DIRECTORY`.
fn run_after(mounts: &str, home: &Path, arguments: &[&str]) -> CommandOutput {
    let mut command = command_of("unshare".as_ref());
    command.args(["--mount", "--propagation", "private", "sh", "-ec"]);
    command.arg(format!("{mounts}\nexec timeout 60 \"$@\"")).arg("sh").arg(binary());
    command.args(arguments).arg("--home").arg(home).env("HOME_DIRECTORY", home);
    command.output().unwrap().into()
}

#[test]
#[ignore = "needs root; step: users"]
fn start_is_retried_only_if_the_missing_file_is_on_an_unmounted_volume() {
    let ceremony = ceremony::split();
    let (home, volume, aside) = (ceremony.home(1), ceremony.path("data"), ceremony.path("aside"));
    fs::create_dir(&volume).unwrap();
    let declare = format!(
        "mount -n -t tmpfs run /run
         mkdir -p /run/systemd/generator
         printf '%s\n' [Mount] What=/dev/late 'Where={volume}' >/run/systemd/generator/data.mount"
    );
    let mount = format!("{declare}\nmount -n -t tmpfs data '{volume}'");

    for (moved, refusal) in [(home.clone(), 2), (home.join("keys"), 3), (home.join("state"), 3)] {
        fs::rename(&moved, &aside).unwrap();
        symlink(format!("{volume}/moved"), &moved).unwrap();

        let is_late = format!("is on the volume {volume}, which is not mounted");
        run_after(&declare, &home, &["start"]).assert_exit(1, &[&is_late]);
        run_after(&mount, &home, &["start"]).assert_exit(refusal, &["not found"]);

        fs::remove_file(&moved).unwrap();
        fs::rename(&aside, &moved).unwrap();
    }
}

#[test]
#[ignore = "needs root; step: users"]
fn keys_that_are_a_mount_point_are_rewritten() {
    let ceremony = ceremony::split();
    let (home, secret) = (ceremony.home(1), ceremony.path("secret"));
    secret::write(&secret, "0123456789abcdef0123456789abcdef");
    let settings = fs::read_to_string(home.join("cosigner.toml")).unwrap();
    let source = format!("\n[node]\nkeys_secret = \"file:{secret}\"\n");
    fs::write(home.join("cosigner.toml"), settings.replace("\n[node]\n", &source)).unwrap();
    let mount = r#"mount -n -t tmpfs -o mode=700 keys "$HOME_DIRECTORY/../keys"
        cp -a "$HOME_DIRECTORY/keys" "$HOME_DIRECTORY/.."
        mount -n --bind "$HOME_DIRECTORY/../keys" "$HOME_DIRECTORY/keys"
        "$@"
        set -- "$1" keys decrypt --json --home "$HOME_DIRECTORY""#;
    fs::create_dir(home.join("../keys")).unwrap();

    let output = run_after(mount, &home, &["keys", "encrypt", "--json"]).assert_success();

    assert_eq!(output.replace(' ', "").matches(r#""changed":true"#).count(), 2, "{output}");
}

#[test]
#[ignore = "needs root; step: users"]
fn read_error_does_not_erase_a_database() {
    let ceremony = ceremony::split();
    let home = ceremony.home(1);
    let databases = ["keys/db", "state/db/db"].map(|file| home.join(file));
    let faults = ["inject=read,pread64:error=EIO:when=2+", "inject=splice:error=EIO:when=1"];

    for (database, fault) in databases.iter().flat_map(|it| faults.map(|fault| (it, fault))) {
        let before = fs::read(database).unwrap();
        let mut check = command_of("strace".as_ref());
        check.args(["-f", "-o", "/dev/null", "-e", fault, "-P"]).arg(database);
        check.arg(binary()).args(["config", "check", "--home"]).arg(&home);

        let output = CommandOutput::from(check.output().unwrap());

        assert!(fs::read(database).unwrap() == before, "{} has changed", database.display());
        output.assert_exit(3, &["could not read", "Input/output error"]);
    }
}

#[test]
#[ignore = "needs root; step: users"]
fn start_opens_the_databases_and_warns_if_it_cannot_pin_them() {
    let ceremony = ceremony::split();
    // This ends each start after the databases have been opened.
    let _taken = TcpListener::bind(ceremony.address(0)).unwrap();

    for (fault, warns) in [("error=EACCES", true), ("error=EINTR:when=1", false)] {
        let mut start = command_of("strace".as_ref());
        start.args(["-f", "-o", "/dev/null", "-e", &format!("inject=splice:{fault}")]);
        start.arg(binary()).args(["start", "--ops-listen", "", "--home"]).arg(ceremony.home(1));

        let output = CommandOutput::from(start.output().unwrap());

        output.assert_exit(2, &["Address already in use"]);
        assert_eq!(output.stderr.contains("denies splice"), warns, "{}", output.stderr);
    }
}
