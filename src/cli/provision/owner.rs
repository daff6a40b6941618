//! Transfers ownership of a new home directory to the user of the packaged systemd unit.

use std::os::unix::fs::lchown;
use std::path::Path;
use std::{fs, io};

use cosigner_home::rollback::ServiceUser;

/// Changes the owner to the service user, if root has created the packaged home directory.
pub(in crate::cli) fn give_to_service(home: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() || home != Path::new(crate::cli::PACKAGED_HOME) {
        return Ok(());
    }

    let user = ServiceUser::from_passwd(&fs::read_to_string("/etc/passwd")?);
    user.map_or(Ok(()), |user| chown_recursively(home, user))
}

/// Changes the owner recursively. Contents go first, so that the new owner cannot modify a
/// directory while it is being traversed.
fn chown_recursively(path: &Path, user: ServiceUser) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| chown_recursively(&entry?.path(), user))?;
    }
    lchown(path, Some(user.uid), Some(user.gid))
}
