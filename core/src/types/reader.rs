//! A cursor for parsing binary records.

/// Reads fields from the front of a byte slice, and holds the bytes that remain.
#[derive(Debug)]
pub struct Reader<'b>(pub &'b [u8]);

impl<'b> Reader<'b> {
    /// Reads `N` bytes as an array.
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.slice(N)?.try_into().ok()
    }

    /// Reads `length` bytes.
    pub fn slice(&mut self, length: usize) -> Option<&'b [u8]> {
        self.0.split_off(..length)
    }

    /// Reads a big-endian `u16`.
    pub fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_be_bytes)
    }

    /// Reads and validates a member ID.
    pub fn member(&mut self) -> Option<super::MemberId> {
        super::MemberId::new(self.u16()?.into()).ok()
    }
}
