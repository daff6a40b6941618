//! Limits the two things that `serde_json` buffers while it reads a stream: strings and nesting.

use std::io::{self, Read};

/// The longest value that is needed is an ML-DSA-65 signature, with 4412 characters.
const MAX_STRING_BYTES: usize = 8192;
const MAX_DEPTH: usize = 64;

/// Passes JSON through, but cuts long strings and fails on deep nesting.
pub(super) struct BoundedJson<R> {
    inner: R,
    depth: usize,
    /// The string that is being read, if any.
    string: Option<OpenString>,
}

#[derive(Default)]
struct OpenString {
    length: usize,
    follows_backslash: bool,
    /// The digits that a `\u` escape still lacks.
    missing_digits: u8,
    is_cut: bool,
}

impl OpenString {
    /// Returns whether a byte of the string is passed on. It never cuts within a character.
    fn keeps(&mut self, byte: u8) -> bool {
        let is_continuation = byte & 0xc0 == 0x80;
        let starts_character =
            !self.follows_backslash && self.missing_digits == 0 && !is_continuation;
        self.is_cut |= starts_character && self.length >= MAX_STRING_BYTES;
        // Invalid UTF-8 may never start another character.
        self.is_cut |= !self.follows_backslash && self.length >= MAX_STRING_BYTES * 2;

        self.missing_digits = if self.follows_backslash && byte == b'u' {
            4
        } else {
            self.missing_digits.saturating_sub(1)
        };
        self.follows_backslash = byte == b'\\' && !self.follows_backslash;
        self.length += 1;
        !self.is_cut
    }
}

impl<R> BoundedJson<R> {
    pub(super) const fn new(inner: R) -> Self {
        Self { inner, depth: 0, string: None }
    }

    fn keeps(&mut self, byte: u8) -> io::Result<bool> {
        match (&mut self.string, byte) {
            (Some(OpenString { follows_backslash: false, .. }), b'"') => self.string = None,
            (Some(string), _) => return Ok(string.keeps(byte)),
            (None, b'"') => self.string = Some(OpenString::default()),
            (None, b'[' | b'{') if self.depth == MAX_DEPTH => {
                return Err(io::Error::other("the JSON is nested too deeply"));
            }
            (None, b'[' | b'{') => self.depth += 1,
            (None, b']' | b'}') => self.depth = self.depth.saturating_sub(1),
            (None, _) => {}
        }
        Ok(true)
    }
}

impl<R: Read> Read for BoundedJson<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.inner.read(buffer)?;
            let mut kept = 0;
            for index in 0..count {
                let Some(&byte) = buffer.get(index) else { break };
                if self.keeps(byte)? {
                    buffer.swap(kept, index);
                    kept += 1;
                }
            }

            // Returning 0 would mean that the stream has ended.
            if kept > 0 || count == 0 {
                return Ok(kept);
            }
        }
    }
}
