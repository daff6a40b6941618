//! The one writer of an existing `cosigner.toml`.
//!
//! An edit reads, changes and writes the file under one lock, so simultaneous commands cannot undo
//! each other's edits. A running cosigner shares one [`SettingsFile`] among its threads, and the
//! home directory's lock keeps other processes out. An operator's editor takes neither lock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cosigner_core::fs::replace;
use zeroize::Zeroizing;

use crate::config::ConfigError;
use crate::directory::Home;

/// The text may contain a PIN.
type Text = Zeroizing<String>;

/// Write access to `cosigner.toml`. Clones share one lock, and all methods block.
#[derive(Clone)]
pub struct SettingsFile {
    home: Home,
    last_written: Arc<Mutex<Option<Text>>>,
}

impl SettingsFile {
    /// The caller must hold the home directory's lock.
    pub fn new(home: &Home) -> Self {
        Self { home: home.clone(), last_written: Arc::default() }
    }

    /// Replaces the text with the one that `change` returns, if any. Returns whether it did.
    pub fn edit<E: From<ConfigError>>(
        &self,
        change: impl FnOnce(&Home, &str) -> Result<Option<Text>, E>,
    ) -> Result<bool, E> {
        let mut last_written = self.lock();
        let current = self.home.settings_text()?;
        let next = change(&self.home, &current)?.filter(|next| *next != current);
        let Some(next) = next else { return Ok(false) };

        let path = self.home.cosigner_toml();
        let failed = |error| ConfigError::in_file(&path, format!("cannot be written: {error}"));
        replace(&path, next.as_bytes()).map_err(failed)?;
        *last_written = Some(next);
        Ok(true)
    }

    /// Calls `inspect` while no edit is in progress. It gets the text, and whether that is the
    /// result of the last edit.
    pub fn read<T>(&self, inspect: impl FnOnce(&str, bool) -> T) -> Result<T, ConfigError> {
        let last_written = self.lock();
        let current = self.home.settings_text()?;
        Ok(inspect(&current, last_written.as_ref() == Some(&current)))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Text>> {
        self.last_written.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::{fs, thread};

    use super::*;

    #[test]
    fn simultaneous_edits_of_the_settings_are_all_kept() {
        const EDITORS: usize = 8;
        let dir = tempfile::tempdir().unwrap();
        let home = Home::new(dir.path());
        fs::write(home.cosigner_toml(), "").unwrap();
        let (file, start) = (SettingsFile::new(&home), Barrier::new(EDITORS));

        let append = |file: SettingsFile| {
            start.wait();
            file.edit::<ConfigError>(|_, text| Ok(Some(format!("{text}# edit\n").into()))).unwrap()
        };
        thread::scope(|scope| {
            (0..EDITORS).for_each(|_| drop(scope.spawn(|| append(file.clone()))))
        });

        let count = |text: &str, is_own| (text.lines().count(), is_own);
        assert_eq!(file.read(count).unwrap(), (EDITORS, true));
        fs::write(home.cosigner_toml(), "# by hand\n").unwrap();
        assert_eq!(file.read(count).unwrap(), (1, false));
    }
}
