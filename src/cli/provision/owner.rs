//! Gives a new home to the user of the package's unit.

use std::os::unix::fs::lchown;
use std::path::Path;
use std::{fs, io};

const SERVICE_USER: &str = "cosigner";

/// Root has made the home of the package's unit, which runs as another user.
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
        .map_or(Ok(()), |owner| give(home, owner))
}

/// What is inside first: the new owner cannot change it meanwhile.
fn give(path: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), (user, group)))?;
    }
    lchown(path, Some(user), Some(group))
}
