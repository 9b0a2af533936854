//! Splits a file into tokens, each with its position.
//!
//! A lexical error, such as a stray character or an unterminated string, becomes a token and is reported only if the
//! parser reaches it. A `skip` block may therefore contain anything with balanced braces. A comment may have
//! any bytes, as in DRBD.

use std::fmt;
use std::str::Chars;
use std::sync::Arc;

use shimai_model::encoding::{Decoded, decode};

use super::error::{ConfigError, ConfigErrorKind, Place};

/// The maximum length of an unquoted word.
pub(super) const WORD_LIMIT: usize = 128;
/// The maximum length of a quoted string.
pub(super) const STRING_LIMIT: usize = 255;

/// The kind and contents of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// A word; `true` if it was quoted.
    Word(String, bool),
    /// One of `; { } [ ] :`.
    Punctuation(char),
    /// A lexical error.
    LexError(LexError),
    /// The end of the file.
    End,
}

/// The kinds of lexical error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LexError {
    UnexpectedCharacter(char),
    UnterminatedString,
    NotText,
    LongWord,
    LongString,
}

/// A token and where it begins.
#[derive(Clone, Debug)]
pub(super) struct Token {
    pub(super) kind: TokenKind,
    pub(super) place: Place,
}

impl Token {
    /// Returns the error that this token represents, if any.
    pub(super) fn fault(&self) -> Option<ConfigError> {
        let TokenKind::LexError(fault) = &self.kind else { return None };
        let kind = match fault {
            LexError::UnexpectedCharacter(character) => ConfigErrorKind::StrayCharacter(*character),
            LexError::UnterminatedString => ConfigErrorKind::OpenString,
            LexError::NotText => ConfigErrorKind::NotText,
            LexError::LongWord => ConfigErrorKind::TooLong { what: "word", limit: WORD_LIMIT },
            LexError::LongString => ConfigErrorKind::TooLong { what: "quoted string", limit: STRING_LIMIT },
        };
        Some(ConfigError::new(&self.place, kind))
    }
}

impl fmt::Display for TokenKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word, _) => write!(f, "{word:?}"),
            Self::Punctuation(sign) => write!(f, "'{sign}'"),
            Self::LexError(_) => f.write_str("unreadable input"),
            Self::End => f.write_str("the end of the file"),
        }
    }
}

/// True if `character` is allowed in an unquoted word.
pub(super) fn is_word_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '/' | '.' | '_' | '-')
}

/// All tokens of a file; the last one is [`TokenKind::End`].
pub(super) fn tokens(file: &Arc<str>, bytes: &[u8]) -> Vec<Token> {
    let decoded = decode(bytes);
    let mut lexer = Lexer { file, decoded: &decoded, rest: decoded.lossy().chars(), line: 1, column: 1 };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_blank();
        let place = Place { file: Arc::clone(lexer.file), line: lexer.line, column: lexer.column };
        let kind = lexer.token();
        let is_last = kind == TokenKind::End;
        tokens.push(Token { kind, place });
        if is_last {
            return tokens;
        }
    }
}

struct Lexer<'a> {
    file: &'a Arc<str>,
    decoded: &'a Decoded,
    rest: Chars<'a>,
    line: u32,
    column: u32,
}

impl Lexer<'_> {
    fn peek(&self) -> Option<char> {
        self.rest.clone().next()
    }

    fn advance(&mut self) {
        match self.rest.next() {
            Some('\n') => {
                self.line = self.line.saturating_add(1);
                self.column = 1;
            }
            Some(_) => self.column = self.column.saturating_add(1),
            None => {}
        }
    }

    fn skip_blank(&mut self) {
        while let Some(character) = self.peek() {
            match character {
                ' ' | '\t' | '\r' | '\n' => self.advance(),
                '#' => {
                    while self.peek().is_some_and(|character| character != '\n') {
                        self.advance();
                    }
                }
                _ => return,
            }
        }
    }

    fn token(&mut self) -> TokenKind {
        match self.peek() {
            None => TokenKind::End,
            Some('"') => self.quoted(),
            Some(character) if is_word_character(character) => self.word(),
            Some(sign @ (';' | '{' | '}' | '[' | ']' | ':')) => {
                self.advance();
                TokenKind::Punctuation(sign)
            }
            Some(character) => {
                self.advance();
                TokenKind::LexError(LexError::UnexpectedCharacter(character))
            }
        }
    }

    fn word(&mut self) -> TokenKind {
        let mut word = String::new();
        while let Some(character) = self.peek().filter(|character| is_word_character(*character)) {
            word.push(character);
            self.advance();
        }
        if word.len() > WORD_LIMIT { TokenKind::LexError(LexError::LongWord) } else { TokenKind::Word(word, false) }
    }

    fn quoted(&mut self) -> TokenKind {
        self.advance();
        let mut text = String::new();
        loop {
            match self.peek() {
                None | Some('\n') => return TokenKind::LexError(LexError::UnterminatedString),
                Some('"') => break,
                Some('\\') => {
                    self.advance();
                    match self.peek() {
                        None | Some('\n') => return TokenKind::LexError(LexError::UnterminatedString),
                        Some(character) => text.push(character),
                    }
                }
                Some(character) => text.push(character),
            }
            self.advance();
        }
        self.advance();
        if self.decoded.has_errors_in(&text) {
            TokenKind::LexError(LexError::NotText)
        } else if text.len() > STRING_LIMIT {
            TokenKind::LexError(LexError::LongString)
        } else {
            TokenKind::Word(text, true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(text: &str) -> Vec<TokenKind> {
        tokens(&Arc::from("f"), text.as_bytes()).into_iter().map(|token| token.kind).collect()
    }

    fn word(text: &str) -> TokenKind {
        TokenKind::Word(text.to_owned(), false)
    }

    #[test]
    fn words_signs_strings_and_comments() {
        let expected = [
            word("disk"),
            word("/dev/a.b_c-d"),
            TokenKind::Punctuation('['),
            word("1"),
            TokenKind::Punctuation(']'),
            TokenKind::Punctuation(';'),
            TokenKind::Word("a \"b\" \\".to_owned(), true),
            TokenKind::End,
        ];
        assert_eq!(kinds("disk /dev/a.b_c-d[1]; # no }\n\"a \\\"b\\\" \\\\\""), expected);
    }

    #[test]
    fn columns_count_characters_not_bytes() {
        let tokens = tokens(&Arc::from("f"), "\"同期\" x\n  y".as_bytes());
        assert_eq!(tokens[1].place.to_string(), "f:1:6");
        assert_eq!(tokens[2].place.to_string(), "f:2:3");
    }

    #[test]
    fn latin_1_is_allowed_in_a_comment_but_not_in_a_string() {
        let tokens = tokens(&Arc::from("f"), b"\xef\xbb\xbf# K\xe4se \xe4\n\"a\" \"\xe4\" b");
        let kinds = Vec::from_iter(tokens.into_iter().map(|token| token.kind));
        let string = TokenKind::Word("a".to_owned(), true);
        assert_eq!(kinds, [string, TokenKind::LexError(LexError::NotText), word("b"), TokenKind::End]);
    }

    #[test]
    fn faults_are_tokens() {
        assert_eq!(
            kinds("a ! \"b\nc"),
            [
                word("a"),
                TokenKind::LexError(LexError::UnexpectedCharacter('!')),
                TokenKind::LexError(LexError::UnterminatedString),
                word("c"),
                TokenKind::End
            ]
        );
        assert_eq!(kinds(&"x".repeat(129))[0], TokenKind::LexError(LexError::LongWord));
        assert_eq!(kinds(&"x".repeat(128))[0], word(&"x".repeat(128)));
    }
}
