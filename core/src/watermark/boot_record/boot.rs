//! The identity of a boot, and of a start of a cosigner.
//!
//! The [boot record] stores both. It can show that a disk is current only if both match.
//!
//! [boot record]: crate::watermark::BootRecord

use std::{fmt, fs, io};

const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// The kernel's id of one boot of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootId(pub [u8; 16]);

/// The random tag of one start of a cosigner, stored on the disk and in the boot record. The two
/// differ if a copy of the disk has been started since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag(pub [u8; 16]);

impl BootId {
    /// The ID of the current boot.
    ///
    /// # Errors
    /// An error if the kernel does not provide it.
    pub fn present() -> io::Result<Self> {
        let text = fs::read_to_string(BOOT_ID_PATH)?;
        Self::parse(&text).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{BOOT_ID_PATH} contains {text:?}"))
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut id = [0; 16];
        hex::decode_to_slice(text.trim().replace('-', ""), &mut id).ok()?;
        Some(Self(id))
    }
}

impl Tag {
    /// A tag that no disk ever has.
    pub const NONE: Self = Self([0; 16]);

    /// The tag of a standalone signer that has started. Its disk stores no tag, because it has no
    /// peers from which to recover after a mismatch.
    pub const STANDALONE: Self = Self([1; 16]);

    /// Generates a random tag.
    ///
    /// # Errors
    /// An error if the system's random generator fails.
    pub fn random() -> io::Result<Self> {
        let mut tag = [0; 16];
        getrandom::fill(&mut tag).map_err(io::Error::other)?;
        Ok(Self(tag))
    }
}

impl fmt::Display for BootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_id_is_stable_and_parsed_strictly() {
        assert_eq!(BootId::present().unwrap(), BootId::present().unwrap());
        let id = BootId::parse("0b95ab38-f8b5-45a5-9d3c-6e9d4fdfcf5e\n").unwrap();
        assert_eq!(id.to_string(), "0b95ab38f8b545a59d3c6e9d4fdfcf5e");
        for wrong in
            ["", "0b95ab38-f8b5-45a5-9d3c-6e9d4fdfcf", "none", "0b95ab38f8b545a59d3c6e9d4fdfcf5e00"]
        {
            assert_eq!(BootId::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn random_start_tags_differ() {
        assert_ne!(Tag::random().unwrap(), Tag::random().unwrap());
    }
}
