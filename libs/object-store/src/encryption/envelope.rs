//! The format of an encrypted object. Pure, except for drawing random bytes.
//!
//! ```text
//! header | frame | ... | frame | CRC-32C of all bytes before it
//! ```
//!
//! A frame is 2 KiB of content, sealed with AES-256-GCM. Its nonce is its position, and says whether it is the last.
//! The object's key is derived from the data key, the header with its random bytes, and the object's name. So a frame
//! opens only at its own position in its own object, and any range can be read alone.

use std::{
    fmt,
    io::{self, Write},
    ops::Range,
};

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce},
    hkdf::{HKDF_SHA256, Salt},
};

/// Length of the header.
pub const HEADER_BYTES: u64 = 40;
const MAGIC: &[u8; 8] = b"OGELCRYP";
const VERSION: u16 = 1;
/// Small, because a page read decrypts every frame that it touches.
const FRAME_BYTES: u64 = 2048;
const TAG_BYTES: u64 = 16;
const STORED_FRAME_BYTES: u64 = FRAME_BYTES + TAG_BYTES;
const CHECKSUM_BYTES: u64 = 4;

/// Identifies a data key within its [`super::Scope`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId {
    /// Starts at 1, and increases with each rotation.
    pub number: u32,
    /// Derived from the key. It distinguishes keys that were created concurrently with the same number.
    pub digest: [u8; 8],
}

/// A key that encrypts objects.
#[derive(Clone)]
pub struct DataKey {
    /// What headers call it.
    pub id: KeyId,
    pub(super) secret: [u8; 32],
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DataKey").field(&self.id).finish()
    }
}

/// Why bytes cannot be decrypted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// They do not begin with a header.
    #[error("the encryption header is missing or corrupt")]
    NoHeader,
    /// A newer release wrote them.
    #[error("the encryption format has version {0}, but this release supports only version {VERSION}")]
    Version(u16),
    /// No encrypted object has this length, or the range is outside the object.
    #[error("the encrypted object is truncated")]
    Truncated,
    /// The checksum of the stored bytes is wrong.
    #[error("checksum mismatch in the encrypted object")]
    Checksum,
    /// The frame at this offset of the stored bytes is not authentic.
    #[error("authentication failed for the block at offset {0}: it was modified, moved or truncated")]
    Authentication(u64),
}

/// Whether the bytes begin like an encrypted object.
pub fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(MAGIC)
}

/// The key that the object with this beginning needs.
pub fn key_of(start: &[u8]) -> Result<KeyId, EnvelopeError> {
    let header: Option<&[u8; HEADER_BYTES as usize]> = start.first_chunk();
    let header = header.filter(|header| is_encrypted(*header)).ok_or(EnvelopeError::NoHeader)?;
    match u16::from_be_bytes([header[8], header[9]]) {
        VERSION => Ok(KeyId {
            number: u32::from_be_bytes(std::array::from_fn(|at| header[12 + at])),
            digest: std::array::from_fn(|at| header[16 + at]),
        }),
        other => Err(EnvelopeError::Version(other)),
    }
}

fn frame_count(content_bytes: u64) -> u64 {
    content_bytes.div_ceil(FRAME_BYTES).max(1)
}

/// The length of an object with this much content.
pub fn stored_bytes(content_bytes: u64) -> u64 {
    content_bytes.saturating_add(HEADER_BYTES + frame_count(content_bytes) * TAG_BYTES + CHECKSUM_BYTES)
}

/// The inverse of [`stored_bytes`].
pub fn content_bytes(stored: u64) -> Result<u64, EnvelopeError> {
    let frames = stored.saturating_sub(HEADER_BYTES + CHECKSUM_BYTES);
    let content = frames.saturating_sub(frames.div_ceil(STORED_FRAME_BYTES) * TAG_BYTES);
    if stored_bytes(content) == stored { Ok(content) } else { Err(EnvelopeError::Truncated) }
}

/// The frames that contain a range of the content. An empty range still has one.
fn frames_of(range: &Range<u64>) -> Range<u64> {
    let first = range.start / FRAME_BYTES;
    first..range.end.div_ceil(FRAME_BYTES).max(first + 1)
}

/// The stored bytes that must be read for a range of the content.
pub fn stored_range(range: &Range<u64>, content_bytes: u64) -> Result<Range<u64>, EnvelopeError> {
    let frames = frames_of(range);
    if range.start > range.end || range.end > content_bytes || frames.end > frame_count(content_bytes) {
        return Err(EnvelopeError::Truncated);
    }
    let offset = |frame| HEADER_BYTES + frame * STORED_FRAME_BYTES;
    Ok(offset(frames.start)..offset(frames.end).min(stored_bytes(content_bytes) - CHECKSUM_BYTES))
}

/// Checks a whole object for accidental corruption, without its key.
pub fn verify(stored: &[u8]) -> Result<KeyId, EnvelopeError> {
    let mut verifier = Verifier::new(stored, stored.len() as u64)?;
    verifier.update(stored);
    verifier.finish()
}

/// [`verify`] for an object that arrives in parts.
pub struct Verifier {
    id: KeyId,
    /// The bytes before the stored checksum that have not arrived yet.
    remaining_bytes: u64,
    computed: u32,
    stored: Vec<u8>,
}

impl Verifier {
    /// `start` is the beginning of the object. It must be passed to [`Verifier::update`] too.
    pub fn new(start: &[u8], stored_bytes: u64) -> Result<Self, EnvelopeError> {
        let id = key_of(start)?;
        content_bytes(stored_bytes)?;
        Ok(Self { id, remaining_bytes: stored_bytes - CHECKSUM_BYTES, computed: 0, stored: Vec::new() })
    }

    /// Adds the next stored bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        let (body, checksum) = bytes.split_at(self.remaining_bytes.min(bytes.len() as u64) as usize);
        self.remaining_bytes -= body.len() as u64;
        self.computed = crc32c::crc32c_append(self.computed, body);
        self.stored.extend_from_slice(checksum);
    }

    /// Fails unless the whole object has arrived intact.
    pub fn finish(&self) -> Result<KeyId, EnvelopeError> {
        if self.stored == self.computed.to_be_bytes() { Ok(self.id) } else { Err(EnvelopeError::Checksum) }
    }
}

/// The key of one object.
pub struct Cipher(LessSafeKey);

impl Cipher {
    /// `start` is the beginning of the object called `name`.
    pub fn new(key: &DataKey, name: &str, start: &[u8]) -> Result<Self, EnvelopeError> {
        start.get(..HEADER_BYTES as usize).map(|header| Self::derive(key, name, header)).ok_or(EnvelopeError::NoHeader)
    }

    fn derive(key: &DataKey, name: &str, header: &[u8]) -> Self {
        let (extracted, info) = (Salt::new(HKDF_SHA256, header).extract(&key.secret), [name.as_bytes()]);
        Self(LessSafeKey::new(extracted.expand(&info, &AES_256_GCM).expect("HKDF yields 32 bytes").into()))
    }

    fn nonce(frame: u64, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&frame.to_be_bytes());
        nonce[11] = is_last.into();
        Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&self, frame: u64, is_last: bool, content: &mut Vec<u8>) {
        let sealed = self.0.seal_in_place_append_tag(Self::nonce(frame, is_last), Aad::empty(), content);
        sealed.expect("a frame is shorter than the limit of AES-GCM");
    }

    /// Decrypts the bytes of [`stored_range`] in place. Returns the position of `range` in `stored`.
    pub fn open(
        &self,
        stored: &mut [u8],
        range: &Range<u64>,
        content_bytes: u64,
    ) -> Result<Range<usize>, EnvelopeError> {
        let (place, frames) = (stored_range(range, content_bytes)?, frames_of(range));
        if stored.len() as u64 != place.end - place.start {
            return Err(EnvelopeError::Truncated);
        }
        let (last, length) = (frame_count(content_bytes) - 1, stored.len());
        for (count, frame) in frames.enumerate() {
            // The content moves forward over the tags of the earlier frames.
            let (to, from) = (count * FRAME_BYTES as usize, count * STORED_FRAME_BYTES as usize);
            let bytes = &mut stored[to..length.min(from + STORED_FRAME_BYTES as usize)];
            let opened = self.0.open_within(Self::nonce(frame, frame == last), Aad::empty(), bytes, from - to..);
            opened.map_err(|_| EnvelopeError::Authentication(place.start + from as u64))?;
        }
        let start = (range.start % FRAME_BYTES) as usize;
        Ok(start..start + (range.end - range.start) as usize)
    }
}

/// Decrypts a whole object.
pub fn decrypt(key: &DataKey, name: &str, mut stored: Vec<u8>) -> Result<Vec<u8>, EnvelopeError> {
    verify(&stored)?;
    let (cipher, length) = (Cipher::new(key, name, &stored)?, content_bytes(stored.len() as u64)?);
    let frames = HEADER_BYTES as usize..stored.len() - CHECKSUM_BYTES as usize;
    cipher.open(&mut stored[frames], &(0..length), length)?;
    stored.truncate((HEADER_BYTES + length) as usize);
    stored.drain(..HEADER_BYTES as usize);
    Ok(stored)
}

/// Encrypts a whole object.
pub fn encrypt(key: &DataKey, name: &str, content: &[u8]) -> io::Result<Vec<u8>> {
    let mut encryptor = Encryptor::new(key, name)?;
    let mut stored = Vec::with_capacity(stored_bytes(content.len() as u64) as usize);
    encryptor.write(content, &mut stored)?;
    let start = encryptor.finish(&[], &mut stored)?;
    stored[..start.len()].copy_from_slice(&start);
    Ok(stored)
}

/// Encrypts an object as a stream. The first frame is sealed last, so that its content can still be replaced.
pub struct Encryptor {
    cipher: Cipher,
    key_number: u32,
    header: Vec<u8>,
    first: Vec<u8>,
    /// The number and the content of the frame that is being filled.
    position: u64,
    frame: Vec<u8>,
    /// The checksum and the length of the frames after the first.
    checksum: u32,
    sealed_bytes: usize,
}

impl Encryptor {
    /// Draws new random bytes, so no two encryptors share a key.
    pub fn new(key: &DataKey, name: &str) -> io::Result<Self> {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt).map_err(|error| io::Error::other(format!("no random bytes available: {error}")))?;
        let (version, number) = (VERSION.to_be_bytes(), key.id.number.to_be_bytes());
        let header = [&MAGIC[..], &version, &[0; 2], &number, &key.id.digest, &salt].concat();
        let (cipher, frame) = (Cipher::derive(key, name, &header), Vec::with_capacity(STORED_FRAME_BYTES as usize));
        let key_number = key.id.number;
        Ok(Self { cipher, key_number, header, first: Vec::new(), position: 0, frame, checksum: 0, sealed_bytes: 0 })
    }

    /// The number of its data key.
    pub fn key_number(&self) -> u32 {
        self.key_number
    }

    /// Adds content. After an error the output is unusable.
    pub fn write(&mut self, mut content: &[u8], out: &mut impl Write) -> io::Result<()> {
        while !content.is_empty() {
            if self.frame.len() == FRAME_BYTES as usize {
                self.end_frame(false, out)?;
            }
            let (part, rest) = content.split_at(content.len().min(FRAME_BYTES as usize - self.frame.len()));
            self.frame.extend_from_slice(part);
            content = rest;
        }
        Ok(())
    }

    fn end_frame(&mut self, is_last: bool, out: &mut impl Write) -> io::Result<()> {
        if self.position == 0 {
            self.first.clone_from(&self.frame);
            self.frame = vec![0; self.frame.len() + (HEADER_BYTES + TAG_BYTES) as usize];
        } else {
            self.cipher.seal(self.position, is_last, &mut self.frame);
            self.checksum = crc32c::crc32c_append(self.checksum, &self.frame);
            self.sealed_bytes += self.frame.len();
        }
        // Before the write, so that a failed one cannot cause a position to be sealed twice.
        self.position += 1;
        let written = out.write_all(&self.frame);
        self.frame.clear();
        written
    }

    /// Replaces the beginning of the content by `start`, which must lie within the first frame, and ends the object.
    /// Returns the bytes that the caller must write at offset 0.
    pub fn finish(mut self, start: &[u8], out: &mut impl Write) -> io::Result<Vec<u8>> {
        self.end_frame(true, out)?;
        self.first[..start.len()].copy_from_slice(start);
        self.cipher.seal(0, self.position == 1, &mut self.first);
        let beginning = [self.header, self.first].concat();
        let checksum = crc32c::crc32c_combine(crc32c::crc32c(&beginning), self.checksum, self.sealed_bytes);
        out.write_all(&checksum.to_be_bytes())?;
        Ok(beginning)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTHS: [usize; 7] = [0, 1, 2047, 2048, 2049, 4096, 6200];

    fn key() -> DataKey {
        DataKey { id: KeyId { number: 3, digest: [4; 8] }, secret: [5; 32] }
    }

    fn content(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at % 251) as u8).collect()
    }

    /// Anyone can correct the checksum, so authentication must not depend on it.
    fn with_checksum(body: &[u8]) -> Vec<u8> {
        [body, &crc32c::crc32c(body).to_be_bytes()].concat()
    }

    #[test]
    fn every_range_is_read_back() {
        for length in LENGTHS {
            let (content, total) = (content(length), length as u64);
            let stored = encrypt(&key(), "a", &content).unwrap();
            assert_eq!((verify(&stored), content_bytes(stored.len() as u64)), (Ok(key().id), Ok(total)));
            assert_eq!(decrypt(&key(), "a", stored.clone()).unwrap(), content);
            let cipher = Cipher::new(&key(), "a", &stored).unwrap();
            for (start, end) in LENGTHS.into_iter().flat_map(|start| LENGTHS.map(|end| (start, end))) {
                let range = start as u64..end as u64;
                if end > length {
                    assert_eq!(stored_range(&range, total), Err(EnvelopeError::Truncated));
                } else if start < end {
                    let place = stored_range(&range, total).unwrap();
                    let mut part = stored[place.start as usize..place.end as usize].to_vec();
                    let within = cipher.open(&mut part, &range, total).unwrap();
                    assert_eq!(part[within], content[start..end]);
                }
            }
        }
    }

    #[test]
    fn any_flipped_swapped_or_truncated_block_is_detected() {
        let stored = encrypt(&key(), "a", &content(6200)).unwrap();
        let body = &stored[..stored.len() - 4];
        let is_refused = |changed: Vec<u8>| decrypt(&key(), "a", changed).is_err();
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 1 << (at % 8);
            assert!(verify(&flipped).is_err() && verify(&stored[..at]).is_err(), "without the key, at {at}");
            assert!(at >= body.len() || is_refused(with_checksum(&flipped[..body.len()])), "flipped at {at}");
            assert!(at >= body.len() || is_refused(with_checksum(&body[..at])), "truncated at {at}");
        }
        let frame = |number: usize| 40 + number * 2064..40 + (number + 1) * 2064;
        let other = encrypt(&key(), "a", &content(6200)).unwrap();
        for (to, from, source) in [(0, 1, &stored), (2, 1, &stored), (1, 1, &other)] {
            let mut swapped = body.to_vec();
            swapped[frame(to)].copy_from_slice(&source[frame(from)]);
            assert!(is_refused(with_checksum(&swapped)), "frame {from} at {to}");
        }
        assert!(decrypt(&key(), "b", stored.clone()).is_err(), "under another name");
        assert!(decrypt(&DataKey { secret: [6; 32], ..key() }, "a", stored).is_err(), "with another key");
    }

    #[test]
    fn the_beginning_can_be_replaced_at_the_end() {
        let (mut encryptor, mut stored) = (Encryptor::new(&key(), "a").unwrap(), Vec::new());
        content(5000).chunks(700).for_each(|part| encryptor.write(part, &mut stored).unwrap());
        let start = encryptor.finish(b"new", &mut stored).unwrap();
        stored[..start.len()].copy_from_slice(&start);
        assert_eq!(decrypt(&key(), "a", stored).unwrap(), [b"new", &content(5000)[3..]].concat());
    }

    /// The fixture was made from `docs/formats.md` with Python's `cryptography` package.
    #[test]
    fn version_1_stays_readable() {
        assert_eq!(decrypt(&key(), "a", include_bytes!("envelope-v1.bin").to_vec()).unwrap(), content(2100));
    }
}
