//! Scans the words, names and literals of SQL text, just enough to find a statement's verb and target table.
//!
//! The text is in the client's character set, and only its ASCII characters are interpreted. Each method either
//! consumes a token or reports that it found none.

/// A scanner over the text of one SQL statement.
#[derive(Debug, Clone)]
pub(crate) struct SqlScanner<'a> {
    rest: &'a [u8],
    /// Whether the scanner is inside `/*! ... */`. The server executes the content of such a comment as normal SQL.
    in_executable_comment: bool,
    /// Whether `/*M! ... */` is executed as SQL, as on MariaDB. MySQL treats it as an ordinary comment.
    pub(crate) runs_mariadb_comments: bool,
}

/// A token of an SQL statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Token<'a> {
    /// A keyword, an unquoted name or a number.
    Word(&'a [u8]),
    /// A string literal or a quoted name.
    Quoted,
    Symbol(u8),
}

impl<'a> SqlScanner<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self {
            rest: text,
            in_executable_comment: false,
            runs_mariadb_comments: true,
        }
    }

    /// Returns the text that was not read yet.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Continues scanning at `rest`, which must be a later part of the same text.
    pub(crate) fn resume_at(&mut self, rest: &'a [u8]) {
        self.rest = rest;
    }

    /// Whether the statement ends here, apart from white space, comments and a semicolon.
    pub(crate) fn at_end(&mut self) -> bool {
        self.skip_spaces_and_comments();
        matches!(self.rest, [] | [b';', ..])
    }

    /// Reads the next token if it is a word.
    pub(crate) fn read_word(&mut self) -> Option<&'a [u8]> {
        self.skip_spaces_and_comments();
        let length = self.rest.iter().take_while(|byte| is_word_byte(**byte)).count();
        let (word, behind) = self.rest.split_at(length);
        self.rest = behind;
        (!word.is_empty()).then_some(word)
    }

    /// Consumes `keyword` if it comes next, ignoring case. Returns whether it did.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        self.accept_any(&[keyword])
    }

    /// Consumes the next word if it is one of `keywords`. Returns whether it did.
    pub(crate) fn accept_any(&mut self, keywords: &[&str]) -> bool {
        let mut ahead = self.clone();
        let found = ahead.read_word().is_some_and(|word| {
            keywords
                .iter()
                .any(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()))
        });
        if found {
            *self = ahead;
        }
        found
    }

    /// Consumes `symbol` if it comes next. Returns whether it did.
    pub(crate) fn accept_symbol(&mut self, symbol: u8) -> bool {
        self.skip_spaces_and_comments();
        let behind = self.rest.strip_prefix(&[symbol]);
        self.rest = behind.unwrap_or(self.rest);
        behind.is_some()
    }

    /// Reads a name that is unquoted, in backquotes, or in double quotes (as with `sql_mode` ANSI_QUOTES). Returns
    /// `None` if no name follows or the name is not UTF-8.
    pub(crate) fn read_name(&mut self) -> Option<String> {
        self.skip_spaces_and_comments();
        let name = match self.rest {
            [quote @ (b'`' | b'"'), content @ ..] => self.read_quoted_name(content, *quote)?,
            _ => self.read_word()?.to_owned(),
        };
        String::from_utf8(name).ok()
    }

    /// Reads the rest of a quoted name. A doubled quote stands for one quote character in the name.
    fn read_quoted_name(&mut self, content: &'a [u8], quote: u8) -> Option<Vec<u8>> {
        let mut name = Vec::new();
        let mut rest = content;
        loop {
            let mut parts = rest.splitn(2, |byte| *byte == quote);
            let (part, behind) = (parts.next()?, parts.next()?);
            name.extend_from_slice(part);
            let Some(doubled) = behind.strip_prefix(&[quote]) else {
                self.rest = behind;
                return Some(name);
            };
            name.push(quote);
            rest = doubled;
        }
    }

    /// Reads the next token of any kind. Returns `None` at the end of the text, or if the end of a literal is
    /// ambiguous.
    pub(crate) fn read_token(&mut self) -> Option<Token<'a>> {
        if let Some(word) = self.read_word() {
            return Some(Token::Word(word));
        }
        let (&first, behind) = self.rest.split_first()?;
        match first {
            b'`' => self.read_quoted_name(behind, first).map(|_| Token::Quoted),
            b'\'' | b'"' => {
                self.rest = text_after_literal(behind, first)?;
                Some(Token::Quoted)
            }
            _ => {
                self.rest = behind;
                Some(Token::Symbol(first))
            }
        }
    }

    /// Skips a list in parentheses, if one follows. Returns `None` if the closing parenthesis is missing.
    pub(crate) fn skip_parentheses(&mut self) -> Option<()> {
        if !self.accept_symbol(b'(') {
            return Some(());
        }
        let mut depth = 1_usize;
        while depth > 0 {
            match self.read_token()? {
                Token::Symbol(b'(') => depth += 1,
                Token::Symbol(b')') => depth -= 1,
                _ => {}
            }
        }
        Some(())
    }

    /// Skips white space, comments, and the delimiters of an executable comment.
    fn skip_spaces_and_comments(&mut self) {
        loop {
            self.rest = match self.rest {
                [b' ' | b'\t'..=b'\r', behind @ ..] => behind,
                [b'#', behind @ ..] => text_after_line(behind),
                [b'-', b'-', behind @ ..] if behind.first().is_none_or(|byte| *byte <= b' ') => text_after_line(behind),
                [b'/', b'*', b'M', b'!', behind @ ..] if !self.runs_mariadb_comments => text_after_comment(behind),
                [b'/', b'*', b'!', behind @ ..] | [b'/', b'*', b'M', b'!', behind @ ..] => {
                    self.in_executable_comment = true;
                    text_after_comment_version(behind)
                }
                [b'/', b'*', behind @ ..] => text_after_comment(behind),
                [b'*', b'/', behind @ ..] if self.in_executable_comment => {
                    self.in_executable_comment = false;
                    behind
                }
                _ => return,
            };
        }
    }
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// Returns the text after a string literal, or `None` if the literal's end is missing or depends on `sql_mode`. A
/// backslash escapes a quote unless NO_BACKSLASH_ESCAPES is set. A doubled quote is read as the end of one literal and
/// the start of the next.
fn text_after_literal(mut text: &[u8], quote: u8) -> Option<&[u8]> {
    loop {
        text = match text {
            [byte, behind @ ..] if *byte == quote => return Some(behind),
            [b'\\', byte, ..] if *byte == quote => return None,
            [b'\\', _, behind @ ..] | [_, behind @ ..] => behind,
            [] => return None,
        };
    }
}

fn text_after_line(text: &[u8]) -> &[u8] {
    let end = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
    &text[end..]
}

/// Skips the minimum server version (five or six digits) at the start of an executable comment.
fn text_after_comment_version(text: &[u8]) -> &[u8] {
    let length = text.iter().take(6).take_while(|byte| byte.is_ascii_digit()).count();
    &text[length..]
}

fn text_after_comment(text: &[u8]) -> &[u8] {
    let end = text.windows(2).position(|mark| mark == b"*/");
    end.map_or(&[], |end| &text[end + 2..])
}
