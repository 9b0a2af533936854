//! Formats a message as a mail, and as a call of `sendmail`.
//!
//! The mail is ASCII with short lines whatever the message contains, so that no text becomes a header and no server rewrites it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use shimai_manager::alerts::PATH;
use shimai_manager::program::Program;

/// The bytes in one encoded word of a header. With its name, the line stays within the 76 characters of RFC 2047.
const WORD_BYTES: usize = 39;
/// The bytes in one line of an encoded body, which then has 76 characters.
const BODY_LINE_BYTES: usize = 57;
/// The longest line that SMTP carries is 998 bytes.
const PLAIN_LINE_BYTES_MAX: usize = 900;

/// One mail. The addresses have passed `is_mail_address`.
pub(super) struct Mail<'a> {
    /// Without it, `sendmail` chooses the sender.
    pub(super) from: Option<&'a str>,
    pub(super) to: &'a str,
    pub(super) subject: &'a str,
    pub(super) body: &'a str,
}

impl Mail<'_> {
    /// With `-i`, a line with one dot does not end the mail. Without `-t`, no header can add a recipient.
    pub(super) fn sendmail(&self, path: &str) -> Program {
        let sender = self.from.into_iter().flat_map(|from| ["-f", from]);
        Program {
            path: path.into(),
            arguments: ["-i"].into_iter().chain(sender).chain(["--", self.to]).map(Into::into).collect(),
            environment: vec![("PATH".into(), PATH.into())],
            input: self.text().into_bytes(),
        }
    }

    fn text(&self) -> String {
        let from = self.from.map(|from| format!("From: {from}\n")).unwrap_or_default();
        let to = self.to;
        let subject = header_value(self.subject);
        let (encoding, body) = match self.body.split('\n').all(is_plain) {
            true => ("7bit", self.body.to_owned()),
            false => ("base64", encoded_body(self.body)),
        };
        format!(
            "{from}To: {to}\nSubject: {subject}\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n\
             Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: {encoding}\n\n{body}"
        )
    }
}

fn is_plain(line: &str) -> bool {
    line.len() <= PLAIN_LINE_BYTES_MAX && line.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn encoded_body(text: &str) -> String {
    let canonical = text.replace('\n', "\r\n");
    canonical.as_bytes().chunks(BODY_LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect()
}

/// The text itself, or its encoded words. A reader would decode a `=?` in plain text.
fn header_value(mut text: &str) -> String {
    if is_plain(text) && !text.contains("=?") {
        return text.to_owned();
    }
    let mut words = Vec::new();
    while !text.is_empty() {
        // Each word must consist of whole characters.
        let end = (1..=WORD_BYTES).rfind(|end| text.is_char_boundary(*end)).expect("a character has at most 4 bytes");
        words.push(format!("=?utf-8?B?{}?=", STANDARD.encode(&text[..end])));
        text = &text[end..];
    }
    words.join("\n ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn decoded(text: &str) -> String {
        String::from_utf8(STANDARD.decode(text).unwrap()).unwrap()
    }

    #[test]
    fn recipient_is_an_argument_after_the_options() {
        let mail = Mail { from: Some("lab@example.org"), to: "root", subject: "a", body: "b\n" };
        assert_eq!(mail.sendmail("/bin/x").arguments, ["-i", "-f", "lab@example.org", "--", "root"]);
        assert!(mail.text().starts_with("From: lab@example.org\nTo: root\nSubject: a\n"));
        assert!(mail.text().ends_with("7bit\n\nb\n"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_subject_and_body_arrive_unchanged_and_add_no_header(
            subject in "([a-z]|=\\?|\r|\n|Bcc: |ä|語){1,60}",
            body in "([a-z.]|\n|\0|語){0,1200}",
        ) {
            let text = Mail { from: None, to: "root", subject: &subject, body: &body }.text();
            prop_assert!(text.split('\n').all(is_plain));
            let (head, sent_body) = text.split_once("\n\n").unwrap();
            let unfolded = head.replace("\n ", " ");
            let headers = Vec::from_iter(unfolded.lines().map(|line| line.split_once(": ").unwrap()));
            prop_assert_eq!(headers.len(), 6);
            let word = |word: &str| decoded(word.strip_prefix("=?utf-8?B?").unwrap().strip_suffix("?=").unwrap());
            let sent_subject = headers[1].1;
            let is_encoded = sent_subject.contains("=?");
            prop_assert_eq!(if is_encoded { sent_subject.split(' ').map(word).collect() } else { sent_subject.to_owned() }, subject);
            let read_body = match headers[5].1 {
                "base64" => decoded(&sent_body.replace('\n', "")).replace("\r\n", "\n"),
                _ => sent_body.to_owned(),
            };
            prop_assert_eq!(read_body, body);
        }
    }
}
