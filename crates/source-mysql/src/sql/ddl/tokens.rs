//! Splits a DDL statement into a tree of tokens, and provides a cursor over them.

use super::DdlDialect;
use crate::sql::statement::scanner::SqlScanner;

/// The `sql_mode` flags that change how quoted text is parsed.
const ANSI_QUOTES: u64 = 0x4;
const NO_BACKSLASH_ESCAPES: u64 = 0x10_0000;
const MAX_DEPTH: usize = 200;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DdlToken {
    /// A keyword, an unquoted name or a number.
    Word(String),
    QuotedName(String),
    Literal(String),
    Symbol(u8),
    /// The tokens between two parentheses.
    Group(Vec<DdlToken>),
    /// The last token of a statement whose remaining text could not be tokenized.
    Broken,
}

pub(super) fn tokenize(text: &str, dialect: DdlDialect) -> Vec<DdlToken> {
    let mut scanner = SqlScanner::new(text.as_bytes());
    scanner.runs_mariadb_comments = dialect.is_mariadb;
    let mut tokens = Vec::new();
    while !scanner.at_end() && tokens.last() != Some(&DdlToken::Broken) {
        tokens.push(read_token(&mut scanner, dialect.sql_mode, 0).unwrap_or(DdlToken::Broken));
    }
    tokens
}

fn read_token(scanner: &mut SqlScanner<'_>, sql_mode: u64, depth: usize) -> Option<DdlToken> {
    if let Some(word) = scanner.read_word() {
        return Some(DdlToken::Word(String::from_utf8_lossy(word).into_owned()));
    }
    let (&first, behind) = scanner.rest().split_first()?;
    if first == b'`' || (first == b'"' && sql_mode & ANSI_QUOTES != 0) {
        return scanner.read_name().map(DdlToken::QuotedName);
    }
    scanner.resume_at(behind);
    match first {
        b'\'' | b'"' => {
            read_string_literal(scanner, first, sql_mode & NO_BACKSLASH_ESCAPES == 0).map(DdlToken::Literal)
        }
        b'(' if depth == MAX_DEPTH => None,
        b'(' => {
            let mut inside = Vec::new();
            while !scanner.accept_symbol(b')') {
                inside.push(read_token(scanner, sql_mode, depth + 1)?);
            }
            Some(DdlToken::Group(inside))
        }
        symbol => Some(DdlToken::Symbol(symbol)),
    }
}

/// Reads a string literal whose opening quote was already consumed.
fn read_string_literal(scanner: &mut SqlScanner<'_>, quote: u8, has_escapes: bool) -> Option<String> {
    let mut text = Vec::new();
    loop {
        let (byte, behind) = match scanner.rest() {
            [first, second, behind @ ..] if *first == quote && *second == quote => (quote, behind),
            [first, behind @ ..] if *first == quote => {
                scanner.resume_at(behind);
                return String::from_utf8(text).ok();
            }
            // MySQL keeps the backslash before the wildcards `%` and `_`.
            [b'\\', escaped, behind @ ..] if has_escapes && !matches!(escaped, b'%' | b'_') => {
                (unescape_byte(*escaped), behind)
            }
            [byte, behind @ ..] => (*byte, behind),
            [] => return None,
        };
        text.push(byte);
        scanner.resume_at(behind);
    }
}

fn unescape_byte(letter: u8) -> u8 {
    match letter {
        b'0' => 0,
        b'b' => 0x08,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'Z' => 0x1A,
        other => other,
    }
}

/// The tokens that were not read yet. A method that does not match the next token consumes nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct TokenCursor<'a>(pub(super) &'a [DdlToken]);

impl<'a> TokenCursor<'a> {
    /// Consumes the space-separated keywords of `phrase` if they come next. Returns whether they did.
    pub(super) fn accept(&mut self, phrase: &str) -> bool {
        let mut rest = self.0;
        let is_there = phrase.split(' ').all(
            |keyword| matches!(rest.split_off_first(), Some(DdlToken::Word(word)) if word.eq_ignore_ascii_case(keyword)),
        );
        if is_there {
            self.0 = rest;
        }
        is_there
    }

    pub(super) fn accept_any(&mut self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.accept(phrase))
    }

    pub(super) fn accept_symbol(&mut self, symbol: u8) -> bool {
        self.0.first() == Some(&DdlToken::Symbol(symbol)) && self.skip_token().is_some()
    }

    pub(super) fn skip_token(&mut self) -> Option<()> {
        self.0.split_off_first().map(drop)
    }

    /// Consumes tokens up to and including `phrase`. If the phrase is missing, consumes all tokens and returns `None`.
    pub(super) fn skip_past(&mut self, phrase: &str) -> Option<()> {
        while !self.accept(phrase) {
            self.skip_token()?;
        }
        Some(())
    }

    /// Consumes a name. A string literal counts too, because a charset name may be written as one.
    pub(super) fn read_name(&mut self) -> Option<String> {
        let (DdlToken::Word(name) | DdlToken::QuotedName(name) | DdlToken::Literal(name)) = self.0.first()? else {
            return None;
        };
        self.skip_token().map(|()| name.clone())
    }

    pub(super) fn read_parenthesized(&mut self) -> Option<Self> {
        let DdlToken::Group(inside) = self.0.first()? else {
            return None;
        };
        self.skip_token().map(|()| Self(inside))
    }

    /// Splits the remaining tokens at commas.
    pub(super) fn split_at_commas(self) -> impl Iterator<Item = TokenCursor<'a>> {
        self.0.split(|token| *token == DdlToken::Symbol(b',')).map(TokenCursor)
    }
}
