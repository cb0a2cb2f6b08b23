//! The decompressed and decoded text of a file.

use std::io::{self, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};
use flate2::read::MultiGzDecoder;

use crate::Error;

const CHUNK_BYTES: u64 = 64 << 10;

/// A file that can be read several times.
pub trait Source {
    /// Starts reading at the first byte.
    fn open(&self) -> Box<dyn Read + '_>;
}

impl Source for Vec<u8> {
    fn open(&self) -> Box<dyn Read + '_> {
        Box::new(self.as_slice())
    }
}

/// Opens the file, and decompresses it if it is in gzip format.
pub(crate) fn bytes(source: &dyn Source) -> io::Result<Box<dyn Read + '_>> {
    let (mut file, mut magic) = (source.open(), Vec::new());
    file.by_ref().take(2).read_to_end(&mut magic)?;
    let is_gzip = magic == [0x1f, 0x8b];
    let file = Cursor::new(magic).chain(file);
    Ok(if is_gzip { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) })
}

/// A cursor in the text, which counts lines.
pub(crate) struct Text<'a> {
    bytes: Box<dyn Read + 'a>,
    decoder: Decoder,
    chunk: String,
    position: usize,
    after_chunk: AfterChunk,
    /// The line of the next character, counted from 1.
    pub line: u64,
}

/// An error is deferred until the cursor reaches it, so that it has the right line number.
enum AfterChunk {
    More,
    End,
    Malformed,
    Nul,
}

impl<'a> Text<'a> {
    pub fn open(source: &'a dyn Source, encoding: &'static Encoding) -> Result<Self, Error> {
        let (bytes, decoder) = (bytes(source)?, encoding.new_decoder_with_bom_removal());
        Ok(Self { bytes, decoder, chunk: String::new(), position: 0, after_chunk: AfterChunk::More, line: 1 })
    }

    fn refill(&mut self) -> Result<(), Error> {
        let mut bytes = Vec::new();
        self.bytes.by_ref().take(CHUNK_BYTES).read_to_end(&mut bytes)?;
        self.chunk.clear();
        self.position = 0;
        let capacity = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        self.chunk.reserve(capacity.expect("a chunk is small"));
        let (result, _) = self.decoder.decode_to_string_without_replacement(&bytes, &mut self.chunk, bytes.is_empty());
        self.after_chunk = match result {
            DecoderResult::InputEmpty if bytes.is_empty() => AfterChunk::End,
            DecoderResult::InputEmpty => AfterChunk::More,
            DecoderResult::Malformed(..) => AfterChunk::Malformed,
            DecoderResult::OutputFull => unreachable!("the capacity suffices for any input"),
        };
        if let Some(nul) = self.chunk.find('\0') {
            self.chunk.truncate(nul);
            self.after_chunk = AfterChunk::Nul;
        }
        Ok(())
    }

    /// The first byte of the next character.
    pub fn peek(&mut self) -> Result<Option<u8>, Error> {
        while self.position == self.chunk.len() {
            let line = self.line;
            match self.after_chunk {
                AfterChunk::More => self.refill()?,
                AfterChunk::End => return Ok(None),
                AfterChunk::Malformed => {
                    return Err(Error::Encoding { line, encoding: self.decoder.encoding().name() });
                }
                AfterChunk::Nul => {
                    return Err(Error::Invalid(format!(
                        "line {line} contains a NUL character, which PostgreSQL cannot store; hint: check whether the \
                         file is corrupt"
                    )));
                }
            }
        }
        Ok(Some(self.chunk.as_bytes()[self.position]))
    }

    /// Consumes the next character if it is this ASCII character.
    pub fn eat(&mut self, ascii: u8) -> Result<bool, Error> {
        let is_next = self.peek()? == Some(ascii);
        self.position += usize::from(is_next);
        Ok(is_next)
    }

    /// Consumes and returns a line break, if one is next.
    pub fn line_break(&mut self) -> Result<Option<&'static str>, Error> {
        let Some(first @ (b'\r' | b'\n')) = self.peek()? else { return Ok(None) };
        self.position += 1;
        self.line += 1;
        Ok(Some(match first {
            b'\n' => "\n",
            _ if self.eat(b'\n')? => "\r\n",
            _ => "\r",
        }))
    }

    /// Consumes text up to a line break, one of two ASCII characters, or the end of the current chunk.
    pub fn run(&mut self, stops: [u8; 2]) -> &str {
        let rest = &self.chunk[self.position..];
        let is_stop = |byte: u8| byte == stops[0] || byte == stops[1] || byte == b'\n' || byte == b'\r';
        let length = rest.bytes().position(is_stop).unwrap_or(rest.len());
        self.position += length;
        &rest[..length]
    }
}
