//! Transfers ownership of a new home directory to the user of the packaged systemd unit.

use std::os::unix::fs::lchown;
use std::path::Path;
use std::{fs, io};

const SERVICE_USER: &str = "cosigner";

/// Changes the owner to the service user, if root has created the packaged home directory.
pub(in crate::cli) fn give_to_service(home: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() || home != Path::new(crate::cli::PACKAGED_HOME) {
        return Ok(());
    }

    let ids = |line: &str| match line.split(':').collect::<Vec<_>>().as_slice() {
        [SERVICE_USER, _, user, group, ..] => user.parse().ok().zip(group.parse().ok()),
        _ => None,
    };
    fs::read_to_string("/etc/passwd")?
        .lines()
        .find_map(ids)
        .map_or(Ok(()), |owner| chown_recursively(home, owner))
}

/// Changes the owner recursively. Contents go first, so that the new owner cannot modify a
/// directory while it is being traversed.
fn chown_recursively(path: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?
            .try_for_each(|entry| chown_recursively(&entry?.path(), (user, group)))?;
    }
    lchown(path, Some(user), Some(group))
}
