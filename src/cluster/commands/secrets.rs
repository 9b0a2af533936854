//! Masks the secrets of a configuration for display, and restores them when that text is loaded again.
//!
//! A value is a secret as a whole if its name says so. Any other value can contain one: the password or the query of a URL, or an
//! assignment such as `password=` in a list of options.

use std::collections::BTreeMap;

use super::{ConfigurationError, SECRET_MASK, TEXT_PREFIX};
use crate::configuration::health_alert::Channel;
use crate::configuration::tree::{find, for_each_primitive};
use crate::configuration::{Alert, Configuration, Service, ServiceKind};

type Parameters = BTreeMap<String, String>;

/// A copy of the configuration for display, with secrets masked.
#[must_use]
pub fn without_secrets(configuration: &Configuration) -> Configuration {
    let mask_all = |parameters: &mut Parameters| {
        parameters.iter_mut().for_each(|(name, value)| *value = masked(name, value));
    };
    let mut shown = configuration.clone();
    for_each_primitive(&mut shown.services, &mut |primitive| mask_all(&mut primitive.parameters));
    shown.templates.iter_mut().for_each(|template| mask_all(&mut template.primitive.parameters));
    shown.parameter_rules.iter_mut().for_each(|rule| mask_all(&mut rule.parameters));
    for alert in &mut shown.alerts {
        let mask = recipient_mask(alert);
        alert.recipients.iter_mut().for_each(|recipient| recipient.value = mask(&recipient.value));
        mask_all(&mut alert.variables);
    }
    shown
}

/// A command's arguments for display, with secrets masked and file contents omitted.
#[must_use]
pub fn mask_secret_arguments(arguments: &[String]) -> Vec<String> {
    let is_alert = arguments.iter().take(3).any(|word| word == "alert");
    let is_webhook = |text: &str| is_alert && text.contains("://");
    let shown = |argument: &String| match argument.split_once('=') {
        // The syntax of pcs and crm has recipients without `value=`.
        _ if is_webhook(argument.split('=').next().unwrap_or_default()) => SECRET_MASK.to_owned(),
        Some((name, value)) if is_secret(name) || is_webhook(value) => format!("{name}={SECRET_MASK}"),
        _ => mask_inside(argument),
    };
    arguments.iter().filter(|argument| !argument.starts_with(TEXT_PREFIX)).map(shown).collect()
}

/// Replaces masked values with their originals from the previous configuration, `before`.
pub fn restore_secrets(configuration: &mut Configuration, before: &Configuration) -> Result<(), ConfigurationError> {
    for alert in &mut configuration.alerts {
        let earlier = before.alerts.iter().find(|it| it.id == alert.id && it.channel == alert.channel);
        let mask = recipient_mask(alert);
        for recipient in &mut alert.recipients {
            let known = earlier.and_then(|earlier| earlier.recipients.iter().find(|it| it.id == recipient.id));
            restore(&mut recipient.value, known.map(|it| &it.value), mask, [&recipient.id, "value"])?;
        }
        restore_all(&alert.id, &mut alert.variables, earlier.map(|it| &it.variables))?;
    }
    for template in &mut configuration.templates {
        let known = before.template(&template.id).map(|it| &it.primitive.parameters);
        restore_all(&template.id, &mut template.primitive.parameters, known)?;
    }
    for rule in &mut configuration.parameter_rules {
        let known = before.parameter_rules.iter().find(|it| it.service == rule.service && it.rule == rule.rule);
        restore_all(&rule.service, &mut rule.parameters, known.map(|it| &it.parameters))?;
    }
    configuration.services.iter_mut().try_for_each(|service| restore_in_service(service, before))
}

fn restore_in_service(service: &mut Service, before: &Configuration) -> Result<(), ConfigurationError> {
    match &mut service.kind {
        ServiceKind::Group(members) => members.iter_mut().try_for_each(|member| restore_in_service(member, before)),
        ServiceKind::Clone(inner) => restore_in_service(inner, before),
        ServiceKind::Primitive(primitive) => match find(&before.services, &service.id).map(|it| &it.kind) {
            Some(ServiceKind::Primitive(known)) => {
                restore_all(&service.id, &mut primitive.parameters, Some(&before.whole(known).parameters))
            }
            _ => restore_all(&service.id, &mut primitive.parameters, None),
        },
    }
}

fn restore_all(owner: &str, parameters: &mut Parameters, known: Option<&Parameters>) -> Result<(), ConfigurationError> {
    parameters.iter_mut().try_for_each(|(name, value)| {
        restore(value, known.and_then(|known| known.get(name)), |value| masked(name, value), [owner, name])
    })
}

/// Replaces `value` with `known` if it is what `mask` makes of that. A mask that stands for anything else is an error.
fn restore(
    value: &mut String,
    known: Option<&String>,
    mask: impl Fn(&str) -> String,
    [owner, name]: [&str; 2],
) -> Result<(), ConfigurationError> {
    // Asterisks inside a value are a mask only if a part of it would get one.
    let shown = mask(&value.replace(SECRET_MASK, "x"));
    let has_mask = value.contains(SECRET_MASK) && shown.contains(SECRET_MASK) && shown != SECRET_MASK;
    if !has_mask && value != SECRET_MASK {
        return Ok(());
    }
    let known = known.filter(|known| *known != SECRET_MASK && (value == SECRET_MASK || mask(known) == *value));
    value.clone_from(known.ok_or_else(|| ConfigurationError::Hidden { service: owner.into(), name: name.into() })?);
    Ok(())
}

/// The function that masks the recipients of an alert. A webhook has its token anywhere in its URL.
fn recipient_mask(alert: &Alert) -> fn(&str) -> String {
    if alert.channel == Channel::Webhook { |_| SECRET_MASK.to_owned() } else { mask_inside }
}

/// The value of a parameter, for display.
fn masked(name: &str, value: &str) -> String {
    if is_secret(name) { SECRET_MASK.to_owned() } else { mask_inside(value) }
}

/// Masks the secrets that a value contains.
fn mask_inside(value: &str) -> String {
    mask_assignments(&mask_urls(value))
}

/// Masks the password and the query of each URL. A user without a password can be a token, and is masked too.
fn mask_urls(mut text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    while let Some((scheme, rest)) = text.split_once("://") {
        shown.extend([scheme, "://"]);
        let url = rest.split(|it: char| it.is_whitespace() || it == '"' || it == '\'').next().unwrap_or_default();
        let authority = url.split(['/', '?']).next().unwrap_or_default();
        let mut location = url;
        if let Some((credentials, _)) = authority.rsplit_once('@') {
            let user = credentials.find(':').map_or("", |colon| &credentials[..=colon]);
            shown.extend([user, SECRET_MASK]);
            location = &url[credentials.len()..];
        }
        match location.split_once('?') {
            // Without a host, as in `nbd+unix:///data?socket=PATH`, the query names the server.
            Some((path, query)) if !query.is_empty() && !authority.is_empty() => shown.extend([path, "?", SECRET_MASK]),
            _ => shown.push_str(location),
        }
        text = &rest[url.len()..];
    }
    shown + text
}

/// Masks the value of each `NAME=VALUE` whose name marks a secret, in a list of mount options, a connection string or a command.
fn mask_assignments(mut text: &str) -> String {
    let is_in_name = |it: char| it.is_ascii_alphanumeric() || it == '_' || it == '-';
    let mut shown = String::with_capacity(text.len());
    while let Some((before, rest)) = text.split_once('=') {
        shown.extend([before, "="]);
        let name = &before[before.trim_end_matches(is_in_name).len()..];
        // CIFS accepts `pass`, and ODBC has `PWD`.
        let is_masked = is_secret(name) || ["pass", "pwd"].iter().any(|it| name.eq_ignore_ascii_case(it));
        let secret_bytes = if is_masked { value_length(rest) } else { 0 };
        shown.extend((secret_bytes > 0).then_some(SECRET_MASK));
        text = &rest[secret_bytes..];
    }
    shown + text
}

/// The length of the value with which `text` begins: up to its closing quote, or else up to a separator.
fn value_length(text: &str) -> usize {
    match text.chars().next() {
        Some(quote @ ('"' | '\'')) => text[1..].find(quote).map_or(text.len(), |end| end + 2),
        _ => text.find(|it: char| it.is_whitespace() || it == ',' || it == ';').unwrap_or(text.len()),
    }
}

/// Whether a parameter's name marks it as a secret. The path of a file or script that supplies a secret is not one.
fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_place = ["_script", "-script", "_file", "-file", "_path"].iter().any(|end| name.ends_with(end));
    !is_place && (crate::fencing::parameters::is_secret(&name) || name.contains("private_key"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{load, render, replace};

    #[test]
    fn secret_inside_a_value_is_masked_and_the_rest_stays() {
        for (value, expected) in [
            ("http://me:hu@sh@web/health", "http://me:********@web/health"),
            ("curl 'https://hush@web/a?key=hush' -s", "curl 'https://********@web/a?********' -s"),
            ("username=me,password=hush,ro", "username=me,password=********,ro"),
            ("host=db password='hu sh' port=1", "host=db password=******** port=1"),
            ("UID=me;PWD=hush", "UID=me;PWD=********"),
            ("PGPASSWORD=hüsh psql --token=\"hush", "PGPASSWORD=******** psql --token=********"),
        ] {
            assert_eq!([value, expected].map(mask_inside), [expected; 2]);
        }
        for value in ["", "=", "://", "http://web/a@b", "password_file=/a,bypass=1", "nbd+unix:///a?socket=/ä"] {
            assert_eq!(mask_inside(value), value);
        }
    }

    #[test]
    fn stored_command_has_no_secret_from_inside_a_value() {
        let arguments = ["url=http://me:hush@web/", "options=ro,password=hush"].map(String::from);
        assert_eq!(mask_secret_arguments(&arguments), ["url=http://me:********@web/", "options=ro,password=********"]);
    }

    #[test]
    fn shown_configuration_has_no_secret_and_loads_only_over_its_originals() {
        let commands = "resource create page Dummy url=http://me:hush@web/ options=ro,password=hush banner=a********b
            alert create path=/bin/true id=notify options token=hush
            alert recipient add notify value=https://web/hook?key=hush";
        let empty = Configuration::default();
        let original = load(&empty, commands).unwrap().configuration;
        let shown = render(&without_secrets(&original)).join("\n");
        assert!(!shown.contains("hush") && shown.contains("me:********@web/"), "{shown}");
        assert_eq!(replace(&original, &shown).unwrap().configuration, original);

        let edited = replace(&original, &shown.replace("ro,password", "rw,password")).unwrap_err().to_string();
        assert!(edited.ends_with("options of page is a masked secret; give its real value"), "{edited}");
        assert!(replace(&empty, &shown).unwrap_err().to_string().contains("is a masked secret"));
    }
}
