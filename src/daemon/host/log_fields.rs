//! Formats the fields of a log event so that the event is one line of plain text, whatever an agent or a client sent.

use std::fmt;

use shimai_cluster::agents::without_url_secrets;
use shimai_model::text::single_line;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Escapes control characters, and removes the credentials in URLs.
pub(super) fn for_log(text: &str) -> String {
    single_line(&without_url_secrets(text))
}

/// The default field format, passed through [`for_log`].
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&for_log(&text))
    }
}
