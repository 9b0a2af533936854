//! Finds the endpoint and the credentials for a bucket, in the environment or in a file of the AWS command line's format.
//!
//! Invariants: there is no default endpoint, and no credential comes from a metadata service or a program. No message quotes a value.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use rusty_s3::{Bucket, Credentials, UrlStyle};

use crate::key_file;

/// The file that both the daemon and the command line read, if it exists.
const SYSTEM_FILE: &str = "/etc/shimai/s3-credentials";
const KEY_NAMES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
const ATTEMPTS: u32 = 14;

/// The settings of each profile.
type Profiles = BTreeMap<String, BTreeMap<String, String>>;

/// How to reach a bucket. It has no `Debug`, so that it cannot be logged.
pub(crate) struct Settings {
    pub(super) bucket: Bucket,
    pub(super) credentials: Credentials,
    pub(super) ca_bundle: Option<PathBuf>,
    pub(super) attempts: u32,
}

/// The variables of this process that a child needs to reach S3.
pub fn environment() -> impl Iterator<Item = (OsString, OsString)> {
    let is_needed = |name: &str| name == "HOME" || name.starts_with("AWS_") || name.starts_with("SSL_CERT_");
    env::vars_os().filter(move |(name, _)| name.to_str().is_some_and(is_needed))
}

impl Settings {
    pub(super) fn find(bucket: &str) -> Result<Self> {
        let variable = |name: &str| env::var(name).ok().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
        let named = ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].map(|name| variable(name).map(PathBuf::from));
        let mut files =
            ["config", "credentials"].map(|name| Some(PathBuf::from(variable("HOME")?).join(".aws").join(name)));
        if named[1].is_none() && PathBuf::from(SYSTEM_FILE).exists() {
            files = [None, Some(SYSTEM_FILE.into())];
        }
        let mut profiles = Profiles::new();
        for (named, default) in named.into_iter().zip(files) {
            let Some(path) = named.clone().or(default) else { continue };
            let is_optional = |kind| {
                let is_needed = path.as_os_str() == SYSTEM_FILE && variable("AWS_ACCESS_KEY_ID").is_none();
                named.is_none() && (kind == ErrorKind::NotFound || kind == ErrorKind::PermissionDenied && !is_needed)
            };
            match key_file::read(&path) {
                Err(error) if is_optional(error.kind()) => Ok(()),
                Err(error) => Err(error.into()),
                Ok(text) => parse_profiles(&text, &mut profiles),
            }
            .with_context(|| path.display().to_string())?;
        }
        Self::resolve(bucket, profiles, &variable)
    }

    pub(crate) fn resolve(
        bucket: &str,
        mut profiles: Profiles,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self> {
        let profile = match variable("AWS_PROFILE") {
            Some(name) => profiles
                .remove(&name)
                .context("the credentials file does not have the profile that AWS_PROFILE names")?,
            None => profiles.remove(bucket).or_else(|| profiles.remove("default")).unwrap_or_default(),
        };
        let setting = |variables: &[&str], name: &str| {
            variables.iter().find_map(|it| variable(it)).or_else(|| profile.get(name).cloned())
        };
        // The parts of a key must come from one source.
        let keys = match KEY_NAMES.map(|name| variable(&name.to_ascii_uppercase())) {
            [None, None, _] => KEY_NAMES.map(|name| profile.get(name).cloned()),
            keys => keys,
        };
        let credentials = match keys {
            [Some(key), Some(secret), None] => Credentials::new(key, secret),
            [Some(key), Some(secret), Some(token)] => Credentials::new_with_token(key, secret, token),
            _ => bail!(
                "there are no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or write them to {SYSTEM_FILE}"
            ),
        };
        let endpoint = setting(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url").with_context(|| {
            format!("there is no S3 endpoint; set AWS_ENDPOINT_URL, or endpoint_url in {SYSTEM_FILE}")
        })?;
        let region = setting(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region").unwrap_or_else(|| "us-east-1".into());
        let style = if setting(&[], "addressing_style").as_deref() == Some("virtual") {
            UrlStyle::VirtualHost
        } else {
            UrlStyle::Path
        };
        let url = url::Url::parse(&endpoint).ok().filter(|_| !endpoint.contains('@'));
        let bucket = url.and_then(|url| Bucket::new(url, style, bucket.to_owned(), region).ok());
        let attempts = setting(&["AWS_MAX_ATTEMPTS"], "max_attempts").map_or(Ok(ATTEMPTS), |text| text.parse());
        Ok(Self {
            bucket: bucket.context("invalid S3 endpoint: expected https://HOST[:PORT] or http://HOST[:PORT]")?,
            credentials,
            ca_bundle: setting(&["AWS_CA_BUNDLE"], "ca_bundle").map(PathBuf::from),
            attempts: attempts.ok().context("max_attempts for S3 must be a number")?,
        })
    }
}

/// Adds the settings of a file to `profiles`. Those before the first section belong to `default`, so a file of variables works too.
pub(crate) fn parse_profiles(text: &str, profiles: &mut Profiles) -> Result<()> {
    let mut profile = "default";
    for (number, line) in key_file::lines(text) {
        if let Some(section) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            profile = section.trim().trim_start_matches("profile ").trim();
            continue;
        }
        let (name, value) = line.trim_start_matches("export ").split_once(['=', ':']).unwrap_or_default();
        ensure!(!name.is_empty(), "line {number} is neither [PROFILE] nor NAME = VALUE");
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        let name = if KEY_NAMES.contains(&name.as_str()) {
            &name
        } else {
            name.trim_start_matches("aws_").trim_start_matches("default_")
        };
        let value =
            ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(value);
        if !value.is_empty() {
            profiles.entry(profile.into()).or_default().insert(name.into(), value.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "export AWS_ACCESS_KEY_ID='a'\naws_secret_access_key = s=\naws_session_token: t\nAWS_ENDPOINT_URL=http://localhost:1\n\
        [profile far]\naws_access_key_id=b\naws_secret_access_key=s\nendpoint_url=https://localhost\ns3 =\n  addressing_style = virtual";

    fn resolve(text: &str, bucket: &str, variables: &[(&str, &str)]) -> Result<String> {
        let mut profiles = Profiles::new();
        parse_profiles(text, &mut profiles)?;
        let variable = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        let Settings { bucket, credentials: it, .. } = Settings::resolve(bucket, profiles, &variable)?;
        Ok(format!("{} {} {} {}", bucket.base_url(), it.key(), it.secret(), it.token().unwrap_or("-")))
    }

    #[test]
    fn variables_win_over_the_profile_of_the_bucket_and_the_default() {
        assert_eq!(resolve(FILE, "near", &[]).unwrap(), "http://localhost:1/near/ a s= t");
        assert_eq!(resolve(FILE, "far", &[]).unwrap(), "https://far.localhost/ b s -");
        let variables = [("AWS_ACCESS_KEY_ID", "c"), ("AWS_SECRET_ACCESS_KEY", "d")];
        assert_eq!(resolve(FILE, "near", &variables).unwrap(), "http://localhost:1/near/ c d -");
    }

    #[test]
    fn incomplete_settings_are_refused_without_quoting_a_value() {
        for (text, variable, expected) in [
            ("sesame", ("", ""), "line 1"),
            (FILE, ("AWS_SECRET_ACCESS_KEY", "sesame"), "no S3 credentials"),
            (FILE, ("AWS_ENDPOINT_URL", "http://a:sesame@localhost"), "invalid S3 endpoint"),
            ("aws_access_key_id=a\naws_secret_access_key=sesame", ("AWS_REGION", "r"), "no S3 endpoint"),
        ] {
            let error = format!("{:#}", resolve(text, "near", &[variable]).unwrap_err());
            assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
        }
    }
}
