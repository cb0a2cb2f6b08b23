use wal_decoder::Version;

/// How blocks are packed. Readers do not care: each block says whether it is packed, and zstd's levels differ in nothing else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packing {
    /// Not at all.
    None,
    /// In about 60 % of the time, for files that a merge will soon replace. Rows pack as well as with `Dense`, indexes 25 % worse.
    Fast,
    /// For files that stay.
    Dense,
    /// As `Fast`, with index blocks as differences.
    FastV2,
    /// As `Dense`, with index blocks as differences.
    DenseV2,
}

impl Packing {
    /// `Fast`, where anything is packed.
    pub fn fast(compress: bool) -> Self {
        if compress { Self::Fast } else { Self::None }
    }

    /// Timelines of 17 keep version 1, so that one can go back to a release that reads no other. Such a release refuses
    /// later timelines anyway.
    pub fn for_timeline_of(self, version: Version) -> Self {
        match self {
            Self::Fast if version > Version::V17 => Self::FastV2,
            Self::Dense if version > Version::V17 => Self::DenseV2,
            other => other,
        }
    }

    pub(super) fn has_differences(self) -> bool {
        matches!(self, Self::FastV2 | Self::DenseV2)
    }

    /// The oldest version of the file format that has these codecs.
    pub(super) fn format_version(self) -> u16 {
        if self.has_differences() { 2 } else { 1 }
    }

    /// `Dense`, where anything is packed.
    pub fn dense(compress: bool) -> Self {
        if compress { Self::Dense } else { Self::None }
    }

    /// For pages with blocks of their own: of a block so short, half of the time to unpack it would go into tables for its literals.
    pub(super) fn of_pages(self) -> Self {
        if self == Self::None { Self::None } else { Self::Fast }
    }

    /// zstd's. The negative one leaves literals as they are, which costs most of the time otherwise.
    pub(super) fn zstd_level(self) -> Option<i32> {
        match self {
            Self::None => None,
            Self::Fast | Self::FastV2 => Some(-1),
            Self::Dense | Self::DenseV2 => Some(1),
        }
    }
}
