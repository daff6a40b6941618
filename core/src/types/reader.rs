//! Reads fields from the front of bytes.

/// What is left to read.
#[derive(Debug)]
pub struct Reader<'b>(pub &'b [u8]);

impl<'b> Reader<'b> {
    /// A field of fixed length.
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.slice(N)?.try_into().ok()
    }

    /// A field of this length.
    pub fn slice(&mut self, length: usize) -> Option<&'b [u8]> {
        self.0.split_off(..length)
    }

    /// A big-endian number.
    pub fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_be_bytes)
    }

    /// The number of a member.
    pub fn member(&mut self) -> Option<super::MemberId> {
        super::MemberId::new(self.u16()?.into()).ok()
    }
}
