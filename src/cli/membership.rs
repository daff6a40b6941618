//! Commands that change the members, their certificates and their shares.

pub(super) mod certificate;
pub(super) mod change;
pub(super) mod member;
pub(super) mod reshare;
