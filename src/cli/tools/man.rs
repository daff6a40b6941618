//! `man`: generates the man pages from the command definitions.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::Command;
use clap_mangen::Man;

use crate::cli::Failure;

/// Print the man page, or write the man pages of all commands
///
/// With --out, writes cosigner.1 and one page per command, such as cosigner-state-show.1. The pages
/// are world-readable. Existing pages with the same names are replaced.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner man | man -l -
  cosigner man --out /usr/local/share/man/man1")]
pub(in crate::cli) struct Args {
    /// Write the pages of all commands to this directory
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub(in crate::cli) fn run(args: &Args) -> Result<(), Failure> {
    let Some(out) = &args.out else {
        let program = crate::cli::program();
        let page = render(program).map_err(crate::cli::stdout_failure)?;
        return crate::cli::print(&String::from_utf8_lossy(&page));
    };
    let pages = write_all(out)?;
    crate::cli::print(&format!("{pages} pages written to {}\n", out.display()))
}

fn write_all(out: &Path) -> Result<usize, Failure> {
    let failed = |path: &Path| {
        let path = path.display().to_string();
        move |error: io::Error| Failure::failed(format!("--out: cannot write {path}: {error}"))
    };

    make_directory(out).map_err(failed(out))?;
    let mut pages = Vec::new();
    collect(crate::cli::program(), &mut pages);

    for page in &pages {
        let path = out.join(format!("{}.1", page_name(page)));
        let text = render(page.clone()).map_err(failed(&path))?;
        fs::write(&path, text).map_err(failed(&path))?;
        // Make the page world-readable, regardless of this process's restrictive umask.
        fs::set_permissions(&path, Permissions::from_mode(0o644)).map_err(failed(&path))?;
    }
    Ok(pages.len())
}

/// Creates a directory and its missing parents as world-readable, regardless of the umask. Existing
/// directories keep their permissions.
fn make_directory(out: &Path) -> io::Result<()> {
    let is_new = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let new: Vec<&Path> = out.ancestors().take_while(is_new).collect();
    fs::create_dir_all(out)?;
    new.into_iter().try_for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o755)))
}

fn collect(command: Command, pages: &mut Vec<Command>) {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        collect(inner.clone(), pages);
    }
    pages.push(command);
}

/// The name of a command's page, such as `cosigner-state-show`.
fn page_name(command: &Command) -> String {
    command.get_display_name().unwrap_or_else(|| command.get_name()).to_owned()
}

fn render(command: Command) -> io::Result<Vec<u8>> {
    let name = page_name(&command);
    let mut page = Vec::new();
    Man::new(command).title(name).render(&mut page)?;
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn man_pages_are_written_with_synopsis_and_examples() {
        let out = tempfile::tempdir().unwrap();
        let pages = write_all(out.path()).unwrap();
        let names: Vec<String> = fs::read_dir(out.path())
            .unwrap()
            .map(|page| page.unwrap().file_name().into_string().unwrap())
            .collect();
        assert_eq!(names.len(), pages, "{names:?}");

        for name in ["cosigner.1", "cosigner-start.1", "cosigner-state-show.1"] {
            let path = out.path().join(name);
            let text = fs::read_to_string(&path).unwrap();
            assert!(text.contains(".SH SYNOPSIS"), "{name}: {text}");
            assert!(text.contains("cosigner"), "{name}: {text}");
            let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o644, "{name}");
        }

        let text = fs::read_to_string(out.path().join("cosigner-state-ceiling.1")).unwrap();
        assert!(text.contains("Example"), "{text}");

        // A second run replaces the pages, and keeps the permissions of the existing directory.
        fs::set_permissions(out.path(), Permissions::from_mode(0o700)).unwrap();
        assert_eq!(write_all(out.path()).unwrap(), pages);
        assert_eq!(fs::metadata(out.path()).unwrap().permissions().mode() & 0o777, 0o700);
    }
}
