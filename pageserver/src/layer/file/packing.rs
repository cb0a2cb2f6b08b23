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
    /// As `None`, in chunks with a locator.
    NoneV3,
    /// As `FastV2`, in chunks with a locator.
    FastV3,
    /// As `FastV3`, in smaller chunks.
    FineV3,
    /// As `DenseV2`, in chunks with a locator.
    DenseV3,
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

    /// The same compression in format version 3.
    pub fn chunked(self) -> Self {
        match self {
            Self::None | Self::NoneV3 => Self::NoneV3,
            Self::Fast | Self::FastV2 | Self::FastV3 => Self::FastV3,
            Self::Dense | Self::DenseV2 | Self::DenseV3 => Self::DenseV3,
            Self::FineV3 => Self::FineV3,
        }
    }

    /// For the levels above the partitions. They hold few bytes but serve many reads, so small chunks save CPU time
    /// there and cost little locator memory.
    pub fn for_inner_node(self) -> Self {
        if self.zstd_level().is_some() { Self::FineV3 } else { Self::NoneV3 }
    }

    /// A chunk ends before the next key once it has this many uncompressed bytes of deltas. A page miss decompresses
    /// one chunk per layer.
    pub(super) fn chunk_bytes(self) -> usize {
        if self == Self::FineV3 { 3 << 10 } else { 8 << 10 }
    }

    pub(super) fn has_differences(self) -> bool {
        self.format_version() >= 2
    }

    /// The oldest version of the file format that has these codecs.
    pub(super) fn format_version(self) -> u16 {
        match self {
            Self::None | Self::Fast | Self::Dense => 1,
            Self::FastV2 | Self::DenseV2 => 2,
            Self::NoneV3 | Self::FastV3 | Self::FineV3 | Self::DenseV3 => 3,
        }
    }

    /// `Dense`, where anything is packed.
    pub fn dense(compress: bool) -> Self {
        if compress { Self::Dense } else { Self::None }
    }

    /// For pages with blocks of their own: of a block so short, half of the time to unpack it would go into tables for its literals.
    pub(super) fn of_pages(self) -> Self {
        if self.zstd_level().is_none() { Self::None } else { Self::Fast }
    }

    /// zstd's. The negative ones leave literals as they are, which costs most of the time otherwise.
    pub(super) fn zstd_level(self) -> Option<i32> {
        match self {
            Self::None | Self::NoneV3 => None,
            Self::Fast | Self::FastV2 => Some(-1),
            // A large timeline rewrites its deltas on each level, before a seal stores them densely.
            Self::FastV3 | Self::FineV3 => Some(-2),
            Self::Dense | Self::DenseV2 | Self::DenseV3 => Some(1),
        }
    }
}
