//! Tells a file on a late volume from a lost one.
//!
//! The unit waits only for the default paths, and is not restarted after a refusal. A start that
//! lacks a file on an unmounted volume must therefore fail as temporary. No other missing file does,
//! because the service would then start by itself while an operator is still restoring it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::config::Settings;
use crate::directory::Home;
use crate::failure::Failure;

/// The mount units that systemd generates from `/etc/fstab`, and the administrator's own.
const UNIT_DIRECTORIES: [&str; 2] = ["/run/systemd/generator", "/etc/systemd/system"];

/// How many dangling symlinks are followed in a row.
const MAX_SYMLINKS: u8 = 8;

/// Fails as temporary if a file that a start needs is on a volume that is not mounted. Without
/// `settings`, only `cosigner.toml` is known to be needed.
pub fn check_volumes(home: &Home, settings: Option<&Settings>) -> Result<(), Failure> {
    let files = settings.map_or_else(|| vec![home.cosigner_toml()], |it| needed_files(home, it));
    let units = UNIT_DIRECTORIES.map(Path::new);
    for file in files.iter().filter(|file| !file.exists()) {
        if let Some(volume) = absent_volume(file, &home.cosigner_toml(), &units) {
            return Err(Failure::failed(format!(
                "{} is on the volume {}, which is not mounted. Mount it, and the service starts by \
                 itself",
                file.display(),
                volume.display()
            )));
        }
    }
    Ok(())
}

/// Whole keys and secrets are left out, because a missing one is always temporary.
fn needed_files(home: &Home, settings: &Settings) -> Vec<PathBuf> {
    let mut files = vec![home.watermarks()];
    if settings.node.is_some() {
        files.extend([home.cluster_toml(), home.keys().join("db"), home.state_db().join("db")]);
    }
    if settings.uses_noise() {
        files.push(settings.noise_identity.clone());
    }
    if let Some(tls) = settings.service.as_ref().and_then(|service| service.tls.as_ref()) {
        files.extend([tls.certificate.clone(), tls.key.clone()]);
    }
    files
}

/// The mount point of an unmounted volume that would contain `file`. A volume on which
/// `settings_file` exists is in use, whatever its unit says.
fn absent_volume(file: &Path, settings_file: &Path, unit_directories: &[&Path]) -> Option<PathBuf> {
    let file = real_path(file, MAX_SYMLINKS);
    let is_in_use = |volume: &Volume| {
        settings_file.canonicalize().is_ok_and(|it| it.starts_with(&volume.mount_point))
    };

    let units = unit_directories.iter().filter_map(|it| fs::read_dir(it).ok()).flatten().flatten();
    units
        .filter_map(|unit| Volume::read(&unit.path()))
        .filter(|volume| file.starts_with(&volume.mount_point))
        .find(|volume| !volume.is_mounted() && !is_in_use(volume))
        .map(|volume| volume.mount_point)
}

/// Resolves the symlinks in a path that need not exist.
fn real_path(path: &Path, symlinks_left: u8) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path.to_owned();
    };

    let parent = real_path(parent, symlinks_left);
    match (fs::read_link(parent.join(name)), symlinks_left.checked_sub(1)) {
        (Ok(target), Some(left)) => real_path(&parent.join(target), left),
        _ => parent.join(name),
    }
}

struct Volume {
    /// A device, or the source directory of a bind mount.
    source: PathBuf,
    mount_point: PathBuf,
}

impl Volume {
    /// Returns `None` for anything but a readable mount unit.
    fn read(unit: &Path) -> Option<Self> {
        unit.extension().filter(|kind| *kind == "mount")?;
        let text = fs::read_to_string(unit).ok()?;
        let setting = |name: &str| {
            let mut assignments = text.lines().filter_map(|line| line.split_once('='));
            let (_, value) = assignments.rfind(|(key, _)| key.trim() == name)?;
            Some(PathBuf::from(value.trim().replace("%%", "%")))
        };
        let mount_point = setting("Where").filter(|path| path.is_absolute())?;
        Some(Self { source: setting("What")?, mount_point })
    }

    /// The kernel's list of mounts cannot tell, because `ReadWritePaths=` mounts even an empty
    /// directory onto itself.
    fn is_mounted(&self) -> bool {
        let identity = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        let Some(parent) = self.mount_point.parent() else { return true };
        let Some(mounted) = identity(&self.mount_point) else { return false };

        let is_other_device = identity(parent).is_some_and(|parent| parent.0 != mounted.0);
        is_other_device || identity(&self.source) == Some(mounted)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    struct Machine {
        _directory: tempfile::TempDir,
        root: PathBuf,
    }

    impl Machine {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            Self { root: directory.path().canonicalize().unwrap(), _directory: directory }
        }

        fn declare(&self, source: &Path, mount_point: &Path) {
            let [source, mount_point] =
                [source, mount_point].map(|path| path.display().to_string().replace('%', "%%"));
            let unit = format!("[Mount]\nWhat={source}\nWhere = {mount_point}\nOptions=nofail\n");
            fs::write(self.root.join("data.mount"), unit).unwrap();
        }

        fn absent_volume(&self, file: &str) -> Option<PathBuf> {
            let units = [Path::new("/no such directory"), &self.root];
            absent_volume(&self.root.join(file), &self.root.join("cosigner.toml"), &units)
        }
    }

    #[test]
    fn file_on_an_unmounted_volume_is_found_through_dangling_symlinks() {
        let machine = Machine::new();
        let volume = machine.root.join("my 100% volume");
        machine.declare(Path::new("/dev/late"), &volume);
        fs::create_dir(machine.root.join("home")).unwrap();
        symlink("../link/keys", machine.root.join("home/keys")).unwrap();
        symlink(&volume, machine.root.join("link")).unwrap();

        for has_mount_point in [false, true] {
            if has_mount_point {
                fs::create_dir(&volume).unwrap();
            }
            for file in ["my 100% volume/cosigner.toml", "link/home/state", "home/keys/db"] {
                assert_eq!(machine.absent_volume(file).as_ref(), Some(&volume), "{file}");
            }
            for file in ["home/state", "my 100% volume 2/cosigner.toml"] {
                assert_eq!(machine.absent_volume(file), None, "{file}");
            }
        }
    }

    #[test]
    fn file_that_is_missing_from_a_mounted_volume_is_lost() {
        let machine = Machine::new();
        for (source, mount_point) in [
            (Path::new("/dev/root"), Path::new("/")),
            (Path::new("proc"), Path::new("/proc")),
            // This is what a bind mount within one file system looks like.
            (&machine.root, &machine.root),
        ] {
            machine.declare(source, mount_point);
            assert_eq!(machine.absent_volume("/proc/home/state"), None);
            assert_eq!(machine.absent_volume("home/state"), None);
        }
    }

    #[test]
    fn obsolete_unit_of_the_home_is_ignored() {
        let machine = Machine::new();
        machine.declare(Path::new("/dev/removed"), &machine.root);
        assert_eq!(machine.absent_volume("state").as_ref(), Some(&machine.root));

        fs::write(machine.root.join("cosigner.toml"), "").unwrap();
        assert_eq!(machine.absent_volume("state"), None);
    }

    #[test]
    fn symlink_loop_is_on_no_volume() {
        let machine = Machine::new();
        symlink("loop/home", machine.root.join("loop")).unwrap();
        assert_eq!(machine.absent_volume("loop/state"), None);
    }
}
