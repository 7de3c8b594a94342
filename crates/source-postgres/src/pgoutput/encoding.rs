//! Converts the text of a database that is not in UTF-8.
//!
//! The server would convert rows, but not messages, and it ends the stream for good at one character without a Unicode
//! equivalent. So the stream carries text as it is stored, and pgoutput messages are rewritten here before they are decoded.
//! The server is asked once for each character, which keeps its own mapping for every encoding.

use std::collections::{BTreeSet, HashMap};

use bytes::{Buf, BufMut, Bytes};
use serde::de::IgnoredAny;

use crate::publication::adoption::is_add_table_message_prefix;

/// The size limit of the character cache. No encoding has this many characters, so only invalid text can reach it.
const MAX_CACHED: usize = 200_000;

/// Database encodings, grouped by the byte length of their characters. In all of them, a byte below 128 is ASCII.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8,
    /// SQL_ASCII: the server knows nothing about its bytes. They are read as UTF-8.
    Undeclared,
    SingleByte,
    Euc,
    EucTaiwan,
}

impl Encoding {
    /// `name` is the value of `server_encoding`.
    pub(crate) fn from_name(name: &str) -> Self {
        match name {
            "UTF8" => Self::Utf8,
            "SQL_ASCII" => Self::Undeclared,
            "EUC_TW" => Self::EucTaiwan,
            _ if name.starts_with("EUC_") => Self::Euc,
            _ => Self::SingleByte,
        }
    }

    fn character_len(self, first: u8) -> usize {
        match (self, first) {
            (Self::EucTaiwan, 0x8E) => 4,
            (Self::Euc | Self::EucTaiwan, 0x8F) => 3,
            (Self::Euc | Self::EucTaiwan, 0x80..) => 2,
            _ => 1,
        }
    }
}

/// One character in the database's encoding.
pub(crate) type Character = Vec<u8>;

/// A pgoutput message with its text in UTF-8. A cell that could not be converted keeps its bytes and is marked as binary.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TranscodedMessage {
    pub(crate) payload: Bytes,
    /// Whether this is a logical message with JSON content that could not be converted to UTF-8.
    pub(crate) has_bad_content: bool,
}

#[derive(Debug)]
pub(crate) struct Transcoder {
    encoding: Encoding,
    /// The UTF-8 form of each character looked up so far; `None` if it has no Unicode equivalent.
    known: HashMap<Character, Option<String>>,
    missing: BTreeSet<Character>,
}

impl Transcoder {
    /// `None` if the database is in UTF-8.
    pub(crate) fn new(encoding: Encoding) -> Option<Self> {
        (encoding != Encoding::Utf8).then(|| Self {
            encoding,
            known: HashMap::new(),
            missing: BTreeSet::new(),
        })
    }

    pub(crate) fn cache_characters(&mut self, characters: Vec<(Character, Option<String>)>) {
        self.known.extend(characters);
    }

    /// Converts the text in one pgoutput message to UTF-8. A malformed message stays unchanged, for the decoder to
    /// report.
    ///
    /// # Errors
    /// Returns the unknown characters, which the caller must first look up on the server.
    pub(crate) fn transcode_message(&mut self, payload: &Bytes) -> Result<TranscodedMessage, Vec<Character>> {
        let mut rewriter = MessageTranscoder {
            transcoder: self,
            rest: payload,
            out: Vec::with_capacity(payload.len()),
            has_bad_content: false,
        };
        let payload = match rewriter.transcode_message() {
            Some(()) => Bytes::from(rewriter.out),
            None => payload.clone(),
        };
        let has_bad_content = rewriter.has_bad_content;
        self.fail_on_unknown_characters(TranscodedMessage {
            payload,
            has_bad_content,
        })
    }

    /// Converts a message's prefix.
    ///
    /// # Errors
    /// Returns the unknown characters, like [`Self::transcode_message`].
    pub(crate) fn transcode_logical_message_prefix(&mut self, prefix: &[u8]) -> Result<String, Vec<Character>> {
        let prefix = self.transcode_name(prefix);
        self.fail_on_unknown_characters(prefix)
    }

    fn fail_on_unknown_characters<T>(&mut self, converted: T) -> Result<T, Vec<Character>> {
        if !self.missing.is_empty() {
            return Err(std::mem::take(&mut self.missing).into_iter().collect());
        }
        if self.known.len() > MAX_CACHED {
            self.known.clear();
        }
        Ok(converted)
    }

    /// Converts a name, with replacement characters where that fails. Failing would be wrong, since the table may not
    /// be selected.
    fn transcode_name(&mut self, bytes: &[u8]) -> String {
        self.transcode_text(bytes)
            .unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned())
    }

    /// Converts text to UTF-8. Returns `None` if a character has no Unicode equivalent or was not looked up yet.
    fn transcode_text(&mut self, mut bytes: &[u8]) -> Option<String> {
        if bytes.is_ascii() || self.encoding == Encoding::Undeclared {
            return String::from_utf8(bytes.to_vec()).ok();
        }
        let mut text = String::with_capacity(bytes.len() + bytes.len() / 2);
        let mut is_whole = true;
        while let Some(&first) = bytes.first() {
            let (character, rest) = bytes.split_at_checked(self.encoding.character_len(first))?;
            bytes = rest;
            if first.is_ascii() {
                text.push(char::from(first));
            } else if character.iter().skip(1).any(|byte| *byte < 0xA1) {
                return None;
            } else if let Some(known) = self.known.get(character) {
                text.push_str(known.as_deref()?);
            } else {
                self.missing.insert(character.to_vec());
                is_whole = false;
            }
        }
        is_whole.then_some(text)
    }
}

/// Copies one pgoutput message. Each step returns `None` if the message is truncated.
struct MessageTranscoder<'a> {
    transcoder: &'a mut Transcoder,
    rest: &'a [u8],
    out: Vec<u8>,
    has_bad_content: bool,
}

impl<'a> MessageTranscoder<'a> {
    fn transcode_message(&mut self) -> Option<()> {
        match self.copy_bytes(1)? {
            // A logical message has flags, an LSN, a prefix and content.
            b"M" => {
                self.copy_bytes(9)?;
                if !is_add_table_message_prefix(&self.transcode_name()?) {
                    self.transcode_json_content()?;
                }
            }
            // An origin message has an LSN and a name.
            b"O" => {
                self.copy_bytes(8)?;
                self.transcode_name()?;
            }
            // A type or a relation: id, schema, name. A relation's identity and columns follow.
            tag @ (b"Y" | b"R") => {
                self.copy_bytes(4)?;
                self.transcode_name()?;
                self.transcode_name()?;
                if tag == b"R" {
                    self.transcode_column_names()?;
                }
            }
            b"I" | b"U" | b"D" => {
                self.copy_bytes(4)?;
                while !self.rest.is_empty() {
                    self.transcode_tuple()?;
                }
            }
            _ => {}
        }
        self.out.extend_from_slice(self.rest);
        Some(())
    }

    fn transcode_column_names(&mut self) -> Option<()> {
        self.copy_bytes(1)?;
        for _ in 0..self.copy_bytes(2)?.try_get_u16().ok()? {
            self.copy_bytes(1)?;
            self.transcode_name()?;
            self.copy_bytes(8)?;
        }
        Some(())
    }

    fn transcode_tuple(&mut self) -> Option<()> {
        self.copy_bytes(1)?;
        for _ in 0..self.copy_bytes(2)?.try_get_u16().ok()? {
            match self.rest.try_get_u8().ok()? {
                b't' => {
                    let stored = self.read_length_prefixed()?;
                    let text = self.transcoder.transcode_text(stored);
                    self.out.push(if text.is_some() { b't' } else { b'b' });
                    self.write_length_prefixed(text.as_ref().map_or(stored, String::as_bytes))?;
                }
                kind @ (b'n' | b'u') => self.out.push(kind),
                _ => return None,
            }
        }
        Some(())
    }

    /// Converts a logical message's content if it is JSON. Other content stays unchanged, because the log does not say
    /// whether it was text or bytea.
    fn transcode_json_content(&mut self) -> Option<()> {
        let stored = self.read_length_prefixed()?;
        // An application can send UTF-8 as bytea. Text in a single-byte encoding is hardly ever valid UTF-8; EUC text can be.
        let is_utf8 = str::from_utf8(stored).is_ok();
        let is_final = stored.is_ascii() || (is_utf8 && self.transcoder.encoding == Encoding::SingleByte);
        if is_final || serde_json::from_str::<IgnoredAny>(&String::from_utf8_lossy(stored)).is_err() {
            return self.write_length_prefixed(stored);
        }
        let text = self.transcoder.transcode_text(stored);
        self.has_bad_content = text.is_none() && !is_utf8;
        self.write_length_prefixed(text.as_ref().map_or(stored, String::as_bytes))
    }

    fn transcode_name(&mut self) -> Option<String> {
        let stored = self.rest.split_off(..memchr::memchr(0, self.rest)?)?;
        let name = self.transcoder.transcode_name(stored);
        self.out.extend_from_slice(name.as_bytes());
        self.copy_bytes(1)?;
        Some(name)
    }

    fn copy_bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let bytes = self.rest.split_off(..length)?;
        self.out.extend_from_slice(bytes);
        Some(bytes)
    }

    fn read_length_prefixed(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.rest.try_get_u32().ok()?).ok()?;
        self.rest.split_off(..length)
    }

    fn write_length_prefixed(&mut self, bytes: &[u8]) -> Option<()> {
        self.out.put_u32(u32::try_from(bytes.len()).ok()?);
        self.out.extend_from_slice(bytes);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn insert(kind: u8, cell: &[u8]) -> Bytes {
        [&b"I\0\0\0\x01N\0\x02n"[..], &[kind, 0, 0, 0, cell.len() as u8], cell]
            .concat()
            .into()
    }

    #[test]
    fn characters_are_looked_up_once_and_an_unconvertible_cell_keeps_its_bytes() {
        let mut transcoder = Transcoder::new(Encoding::SingleByte).unwrap();
        assert_eq!(
            transcoder.transcode_message(&insert(b't', b"\xF6\x81\xF6")),
            Err(vec![vec![0x81], vec![0xF6]])
        );
        transcoder.cache_characters(vec![(vec![0x81], None), (vec![0xF6], Some("ö".to_owned()))]);
        let mut convert = |cell| transcoder.transcode_message(&insert(b't', cell)).unwrap().payload;
        assert_eq!(convert(b"K\xF6ln"), insert(b't', "Köln".as_bytes()));
        assert_eq!(convert(b"\xF6\x81"), insert(b'b', b"\xF6\x81"));
    }

    proptest! {
        #[test]
        fn any_message_is_transcoded_after_at_most_one_character_lookup(
            tag in prop::sample::select(&b"MOYRIUDB"[..]),
            body in prop::collection::vec(prop::sample::select(&b"\0\0\0\0\x01\x02t\"\x8E\x8F\xA1\xF6"[..]), 0..40),
            encoding in prop::sample::select(&[Encoding::SingleByte, Encoding::Euc, Encoding::EucTaiwan][..]),
        ) {
            let payload = Bytes::from([vec![tag], body].concat());
            let mut transcoder = Transcoder::new(encoding).unwrap();
            if let Err(missing) = transcoder.transcode_message(&payload) {
                transcoder.cache_characters(missing.into_iter().map(|character| (character, Some("x".to_owned()))).collect());
                prop_assert!(transcoder.transcode_message(&payload).is_ok());
            }
        }
    }
}
