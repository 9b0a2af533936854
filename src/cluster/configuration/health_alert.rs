//! Health alerts: the alerts that shimai sends by itself, by mail or to a webhook.
//!
//! The released [`Alert`] cannot gain a field, so a health alert has a reserved `path`. The path of a program is absolute.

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

/// How a health alert reaches its recipients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// The recipients are mail addresses.
    Mail,
    /// The recipients are URLs, which are secrets.
    Webhook,
}

impl Channel {
    /// The channel of a health alert. `None` for an alert that runs a program for each event.
    #[must_use]
    pub fn of(alert: &Alert) -> Option<Self> {
        Self::of_path(&alert.path)
    }

    pub(crate) fn of_path(path: &str) -> Option<Self> {
        [Self::Mail, Self::Webhook].into_iter().find(|channel| channel.path() == path)
    }

    pub(crate) const fn path(self) -> &'static str {
        match self {
            Self::Mail => "shimai:mail",
            Self::Webhook => "shimai:webhook",
        }
    }
}

/// The program that an alert needs on each member. A webhook needs none.
#[must_use]
pub fn program(alert: &Alert) -> Option<&str> {
    match Channel::of(alert) {
        Some(Channel::Mail) => Some(alert.variables.get(SENDMAIL_OPTION).map_or(SENDMAIL, String::as_str)),
        Some(Channel::Webhook) => None,
        None => Some(&alert.path),
    }
}

/// The recipients of all health alerts, including the disabled ones.
pub fn recipients(configuration: &Configuration) -> impl Iterator<Item = (&Alert, &Recipient)> {
    let alerts = configuration.alerts.iter().filter(|alert| Channel::of(alert).is_some());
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
