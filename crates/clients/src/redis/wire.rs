//! The protocol of Redis (RESP2), without I/O: writes commands, and finds the end of each answer.
//!
//! Every entry of a stream costs one command and two answers. The library allocates and copies each of them several
//! times, which took a quarter of tailpost's processor time. So the library decodes only the answers that somebody
//! reads.

use bytes::{Bytes, BytesMut};
use redis::{Pipeline, Value};

/// The size limit for one answer. It is above the largest text that Redis accepts by default.
const MAX_ANSWER: usize = 1 << 30;
/// The size limit for the first line of a value, which is a status, an error or a number.
const MAX_LINE: usize = 64 << 10;

/// Commands in the form in which they are sent.
#[derive(Debug, Default)]
pub struct PackedCommands {
    bytes: Vec<u8>,
    count: usize,
}

impl PackedCommands {
    /// The size from which it pays to send the commands and to pack the next commands meanwhile.
    const PART_BYTES: usize = 32 << 10;

    /// Has room for one part, including the command that fills it.
    pub fn preallocated() -> Self {
        Self {
            bytes: Vec::with_capacity(Self::PART_BYTES + Self::PART_BYTES / 8),
            count: 0,
        }
    }

    pub fn is_full(&self) -> bool {
        self.bytes.len() >= Self::PART_BYTES
    }

    /// Begins a command. Exactly `arguments` calls of [`Self::push_argument`] must follow, the first with its name.
    pub fn begin_command(&mut self, arguments: usize) {
        self.count += 1;
        self.push_length_line(b'*', arguments);
    }

    /// Adds one argument, which consists of these pieces.
    pub fn push_argument<const N: usize>(&mut self, pieces: [&[u8]; N]) -> &mut Self {
        self.push_length_line(b'$', pieces.iter().map(|piece| piece.len()).sum());
        for piece in pieces {
            self.bytes.extend_from_slice(piece);
        }
        self.bytes.extend_from_slice(b"\r\n");
        self
    }

    pub fn append_commands(&mut self, commands: &Pipeline) {
        self.bytes.append(&mut commands.get_packed_pipeline());
        self.count += commands.len();
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn count(&self) -> usize {
        self.count
    }

    fn push_length_line(&mut self, kind: u8, number: usize) {
        self.bytes.push(kind);
        match u8::try_from(number) {
            Ok(digit @ 0..10) => self.bytes.push(b'0' + digit),
            _ => self
                .bytes
                .extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
        }
        self.bytes.extend_from_slice(b"\r\n");
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ReplyParseError {
    #[error("the answer is not in the protocol of Redis")]
    Malformed,
    #[error("the answer has more than {MAX_ANSWER} bytes")]
    TooLong,
}

/// One complete answer that is not decoded yet.
#[derive(Debug)]
pub(super) struct PackedReply {
    bytes: Bytes,
    /// Whether the answer is an error, or a list with an error in it.
    pub(super) has_error: bool,
}

impl PackedReply {
    pub(super) fn decode(&self) -> Result<Value, ReplyParseError> {
        redis::parse_redis_value(&self.bytes).map_err(|_| ReplyParseError::Malformed)
    }

    /// The number of values in the list; `None` if the answer is not a list.
    pub(super) fn list_len(&self) -> Option<usize> {
        let (line, _) = first_line_and_length(self.bytes.strip_prefix(b"*")?).ok()??;
        parse_length(line).ok()?
    }
}

/// The bytes that the server has sent and that are not taken as answers yet.
#[derive(Debug, Default)]
pub(super) struct ReplyBuffer {
    pub(super) bytes: BytesMut,
    /// Number of bytes of the first answer that were scanned. A long answer arrives in many reads.
    scanned: usize,
    /// Number of values that the first answer lacks, apart from the value that begins at `scanned`.
    missing: usize,
    has_error: bool,
}

impl ReplyBuffer {
    /// Takes the first answer; `None` if it has not arrived completely.
    pub(super) fn take_complete_reply(&mut self) -> Result<Option<PackedReply>, ReplyParseError> {
        loop {
            let Some((&kind, rest)) = self.bytes.get(self.scanned..).and_then(<[u8]>::split_first) else {
                return Ok(None);
            };
            if !b"+-:$*".contains(&kind) {
                return Err(ReplyParseError::Malformed);
            }
            let Some((line, line_bytes)) = first_line_and_length(rest)? else {
                return Ok(None);
            };
            let (text_bytes, values) = match kind {
                b'$' => (parse_length(line)?.map_or(0, |length| length + 2), 0),
                b'*' => (0, parse_length(line)?.unwrap_or(0)),
                _ => (0, 0),
            };
            let end = self.scanned + 1 + line_bytes + text_bytes;
            if end > MAX_ANSWER {
                return Err(ReplyParseError::TooLong);
            }
            if end > self.bytes.len() {
                return Ok(None);
            }
            self.has_error |= kind == b'-';
            let Some(missing) = (self.missing + values).checked_sub(1) else {
                self.scanned = 0;
                return Ok(Some(PackedReply {
                    bytes: self.bytes.split_to(end).freeze(),
                    has_error: std::mem::take(&mut self.has_error),
                }));
            };
            (self.scanned, self.missing) = (end, missing);
        }
    }
}

/// Returns the first line, and its length including the line end; `None` if the line is not complete.
fn first_line_and_length(bytes: &[u8]) -> Result<Option<(&[u8], usize)>, ReplyParseError> {
    let searched = bytes.get(..MAX_LINE).unwrap_or(bytes);
    match searched.iter().position(|byte| *byte == b'\n') {
        Some(end) => {
            let line = bytes.get(..end).and_then(|line| line.strip_suffix(b"\r"));
            Ok(Some((line.ok_or(ReplyParseError::Malformed)?, end + 1)))
        }
        None if searched.len() == MAX_LINE => Err(ReplyParseError::Malformed),
        None => Ok(None),
    }
}

/// Reads the length of a text or a list; `None` for nil.
fn parse_length(line: &[u8]) -> Result<Option<usize>, ReplyParseError> {
    if line == b"-1" {
        return Ok(None);
    }
    match str::from_utf8(line).ok().and_then(|digits| digits.parse().ok()) {
        Some(length @ ..=MAX_ANSWER) => Ok(Some(length)),
        Some(_) => Err(ReplyParseError::TooLong),
        None => Err(ReplyParseError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A well-formed answer, and whether it has an error.
    fn answer() -> impl Strategy<Value = (Vec<u8>, bool)> {
        let text = |text: Vec<u8>| [format!("${}\r\n", text.len()).as_bytes(), &text, b"\r\n"].concat();
        let single = prop_oneof![
            "[+][ -~]{0,9}\r\n|:-?[0-9]{1,9}\r\n|[$*]-1\r\n".prop_map(|line| (line.into_bytes(), false)),
            "-ERR [ -~]{0,9}\r\n".prop_map(|line| (line.into_bytes(), true)),
            "[-*$1\r\n]{0,12}".prop_map(move |bytes| (text(bytes.into_bytes()), false)),
        ];
        single.prop_recursive(3, 20, 5, |inner| {
            prop::collection::vec(inner, 0..5).prop_map(|values| {
                let mut bytes = format!("*{}\r\n", values.len()).into_bytes();
                bytes.extend(values.iter().flat_map(|(value, _)| value));
                (bytes, values.iter().any(|(_, has_error)| *has_error))
            })
        })
    }

    fn taken(bytes: &[u8], read: usize) -> Result<Vec<PackedReply>, ReplyParseError> {
        let (mut inbox, mut answers) = (ReplyBuffer::default(), Vec::new());
        for piece in bytes.chunks(read) {
            inbox.bytes.extend_from_slice(piece);
            while let Some(answer) = inbox.take_complete_reply()? {
                answers.push(answer);
            }
        }
        Ok(answers)
    }

    proptest! {
        #[test]
        fn packed_commands_match_the_encoding_of_the_redis_crate(
            commands in prop::collection::vec(prop::collection::vec(("(?s).{0,6}", "(?s).{0,120}"), 1..12), 0..4),
        ) {
            let (mut packed, mut expected) = (PackedCommands::default(), Pipeline::new());
            for arguments in &commands {
                let mut command = redis::Cmd::new();
                packed.begin_command(arguments.len());
                for (first, second) in arguments {
                    packed.push_argument([first.as_bytes(), second.as_bytes()]);
                    command.arg(format!("{first}{second}"));
                }
                expected.add_command(command);
            }
            prop_assert_eq!((packed.bytes(), packed.count()), (&expected.get_packed_pipeline()[..], expected.len()));
        }

        #[test]
        fn replies_are_parsed_however_their_bytes_are_split_across_reads(answers in prop::collection::vec(answer(), 0..5), read in 1..40_usize) {
            let bytes: Vec<u8> = answers.iter().flat_map(|(bytes, _)| bytes.clone()).collect();
            let found = taken(&bytes, read).unwrap();
            for answer in &found {
                prop_assert_eq!(answer.list_len(), match answer.decode().unwrap() {
                    Value::Array(values) => Some(values.len()),
                    _ => None,
                });
            }
            let found: Vec<_> = found.iter().map(|answer| (answer.bytes.to_vec(), answer.has_error)).collect();
            prop_assert_eq!(found, answers);
        }

        #[test]
        fn parsing_arbitrary_bytes_never_panics(bytes in "([-+:$*]-?[0-9]{0,22}(\r\n)?|[a\r\n]){0,12}", read in 1..40_usize) {
            for answer in taken(bytes.as_bytes(), read).unwrap_or_default() {
                let _ = (answer.decode(), answer.list_len());
            }
        }
    }

    #[test]
    fn malformed_and_oversized_replies_are_errors() {
        let endless_line = [b"+", &[b'a'; MAX_LINE][..]].concat();
        for (bytes, expected) in [
            (&b"HTTP/1.1 400"[..], ReplyParseError::Malformed),
            (b"+OK\n", ReplyParseError::Malformed),
            (b"$-2\r\n", ReplyParseError::Malformed),
            (&endless_line, ReplyParseError::Malformed),
            (b"$1073741824\r\n", ReplyParseError::TooLong),
            (b"*99999999999\r\n", ReplyParseError::TooLong),
        ] {
            assert_eq!(taken(bytes, 4096).err(), Some(expected));
        }
    }
}
