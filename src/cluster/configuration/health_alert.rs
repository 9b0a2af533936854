//! Health alerts: the alerts that shimai sends by itself, by mail or to a webhook.

use serde::{Deserialize, Serialize};

use super::{Alert, Configuration, Recipient};

/// The option of a mail alert with the sender's address.
pub const FROM_OPTION: &str = "from";
/// The option of a mail alert with the path of `sendmail`.
pub(crate) const SENDMAIL_OPTION: &str = "sendmail";
/// The option of a webhook with the file of its trusted certificates. It is spelled as for a bucket.
pub const CA_BUNDLE_OPTION: &str = "ca_bundle";

/// Where the mail servers of all distributions install their `sendmail`.
const SENDMAIL: &str = "/usr/sbin/sendmail";

/// The limit of SMTP.
const ADDRESS_BYTES_MAX: usize = 254;

const MAIL_PATH: &str = "shimai:mail";
const WEBHOOK_PATH: &str = "shimai:webhook";

/// How an alert reaches its recipients.
///
/// It is stored and shown as a path. The health alerts have reserved paths, which are not absolute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Channel {
    /// The alert agent at this path runs for each event.
    Program(String),
    /// A health alert whose recipients are mail addresses.
    Mail,
    /// A health alert whose recipients are URLs, which are secrets.
    Webhook,
}

impl Channel {
    /// Whether the alert runs a program for each event, and so is no health alert.
    #[must_use]
    pub const fn is_program(&self) -> bool {
        matches!(self, Self::Program(_))
    }

    /// The stored and shown form.
    #[must_use]
    pub fn path(&self) -> &str {
        match self {
            Self::Program(path) => path,
            Self::Mail => MAIL_PATH,
            Self::Webhook => WEBHOOK_PATH,
        }
    }
}

impl From<String> for Channel {
    fn from(path: String) -> Self {
        match path.as_str() {
            MAIL_PATH => Self::Mail,
            WEBHOOK_PATH => Self::Webhook,
            _ => Self::Program(path),
        }
    }
}

impl From<Channel> for String {
    fn from(channel: Channel) -> Self {
        channel.path().to_owned()
    }
}

/// The program that an alert needs on each member. A webhook needs none.
#[must_use]
pub fn program(alert: &Alert) -> Option<&str> {
    match &alert.channel {
        Channel::Mail => Some(alert.variables.get(SENDMAIL_OPTION).map_or(SENDMAIL, String::as_str)),
        Channel::Webhook => None,
        Channel::Program(path) => Some(path),
    }
}

/// The recipients of all health alerts, including the disabled ones.
pub fn recipients(configuration: &Configuration) -> impl Iterator<Item = (&Alert, &Recipient)> {
    let alerts = configuration.alerts.iter().filter(|alert| !alert.channel.is_program());
    alerts.flat_map(|alert| alert.recipients.iter().map(move |recipient| (alert, recipient)))
}

/// Whether `text` is one mail address or local user. `sendmail` would take other texts for an option, a file, a pipe or a list.
#[must_use]
pub fn is_mail_address(text: &str) -> bool {
    let consists_of = |part: &str, signs: &str| {
        part.starts_with(|it: char| it.is_ascii_alphanumeric() || it == '_')
            && part.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it))
    };
    let (user, domain) = text.split_once('@').unwrap_or((text, "localhost"));
    text.len() <= ADDRESS_BYTES_MAX && consists_of(user, "._+-='") && consists_of(domain, ".-_")
}

/// Whether `text` is an HTTP or HTTPS URL with a host, and has no character that needs an escape in a request.
#[must_use]
pub fn is_webhook_url(text: &str) -> bool {
    let Some(("http" | "https", rest)) = text.split_once("://") else { return false };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let server = authority.rsplit('@').next().unwrap_or_default();
    let has_server = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
        Some((host, port)) => !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0),
        None => !server.is_empty(),
    };
    has_server && text.chars().all(|it| it.is_ascii_graphic() && !"\"<>`\\".contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_is_stored_as_a_path() {
        let program = Channel::Program("/bin/page".into());
        for (channel, path) in
            [(Channel::Mail, "shimai:mail"), (Channel::Webhook, "shimai:webhook"), (program, "/bin/page")]
        {
            let alert = Alert { channel, ..Alert::default() };
            let stored = serde_json::to_value(&alert).unwrap();
            assert_eq!(stored["path"], path);
            assert_eq!(serde_json::from_value::<Alert>(stored).unwrap(), alert);
        }
    }

    #[test]
    fn mail_address_is_one_mailbox_and_no_option_file_or_pipe() {
        for good in ["root", "ops@example.org", "o'neil+disk.2@mail-1.example.org"] {
            assert!(is_mail_address(good), "{good}");
        }
        let long = "a".repeat(255);
        for bad in ["", "-oQ/tmp", "|sh", "/etc/motd", "a@", "@b", "a@b@c", "a,b", "a b", "a\nBcc: b", "ä@b", &long] {
            assert!(!is_mail_address(bad), "{bad}");
        }
    }

    #[test]
    fn webhook_url_needs_http_a_host_and_a_valid_port() {
        for good in ["http://a", "https://me:pw@a.example:8443/x?y=z", "http://[::1]/x", "http://[::1]:80"] {
            assert!(is_webhook_url(good), "{good}");
        }
        for bad in ["", "a/x", "ftp://a", "http://", "http:///x", "http://me@/", "http://a:99999", "http://a/b c"] {
            assert!(!is_webhook_url(bad), "{bad}");
        }
    }
}
