//! The remedy for a file that belongs to another user, usually because a `chown` was forgotten.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use cosigner_core::access::user_name;
use cosigner_core::fs::shell_quote;
use rustix::process::{getegid, geteuid};

/// The command that gives `path` and its contents to this process's user.
pub(crate) fn chown_command(path: &Path) -> String {
    let uid = geteuid().as_raw();
    let name = user_name(uid);
    // Unlike `sudo`, `chown` takes the ID of a user without a name as a plain number.
    let owner =
        if name.contains('#') { format!("{uid}:{}", getegid().as_raw()) } else { name + ":" };
    format!("chown -R {owner} {}", shell_quote(&path.display().to_string()))
}

/// Explains a denied access to `path`, if another user owns it or the directory that hides it.
pub(crate) fn explain_denial(home: &Path, path: &Path, error: &io::Error) -> Option<String> {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return None;
    }

    let mut inside = path.ancestors().take_while(|path| path.starts_with(home));
    let (visible, owner) = inside.find_map(|path| Some((path, path.metadata().ok()?.uid())))?;
    (owner != geteuid().as_raw()).then(|| describe_other_owner(home, visible, owner))
}

/// Says what to do about a `path` in `home` that belongs to `owner`, who is not this process's user.
pub(super) fn describe_other_owner(home: &Path, path: &Path, owner: u32) -> String {
    let user = user_name(geteuid().as_raw());
    let remedy = match owner {
        0 => format!("If the cosigner runs as {user}, run as root: {}", chown_command(home)),
        _ => format!("Run the command as that user: sudo -u {} cosigner …", user_name(owner)),
    };
    format!("{} belongs to user {}, but you are {user}. {remedy}", path.display(), user_name(owner))
}
