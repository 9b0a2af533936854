//! Finds the endpoint and the credentials for a bucket, in the environment or in a file of the AWS command line's format.
//!
//! Invariants: there is no default endpoint, and no metadata service is asked for credentials. No message quotes a value.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use shimai_model::warning;
use url::Url;

use super::credentials::{Credentials, Source};
use crate::key_file;
use crate::store::ChainLimits;

/// The file that both the daemon and the command line read, if it exists.
const SYSTEM_FILE: &str = "/etc/shimai/s3-credentials";
const KEY_NAMES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
const ATTEMPTS: u32 = 14;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Two whole chains fit into the common lifecycle rule of 30 days, and hourly backups reach the age first.
const CHAIN_LIMITS: ChainLimits = ChainLimits { backups: 350, days: 14 };
/// The variables with which other programs choose a source of credentials.
const UNSUPPORTED_VARIABLES: [&str; 4] = [
    "AWS_ROLE_ARN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
];

/// The settings of each section.
type Profiles = BTreeMap<String, BTreeMap<String, String>>;
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// How to reach a bucket. It has no `Debug`, so that it cannot be logged.
pub(crate) struct Settings {
    /// The URL of the bucket, which ends with a slash.
    pub(super) url: Url,
    pub(super) region: String,
    pub(super) credentials: Source,
    pub(super) ca_bundle: Option<PathBuf>,
    pub(super) attempts: u32,
    /// The pause before the second attempt. It doubles with each further one.
    pub(super) first_pause: Duration,
    /// Whether even a small image is a multipart upload.
    pub(super) always_uses_parts: bool,
    /// The class of the images. The small files have the bucket's default.
    pub(super) storage_class: Option<String>,
    /// The headers that ask for server-side encryption.
    pub(super) encryption: Vec<(&'static str, String)>,
    pub(super) chain_limits: ChainLimits,
    pub(super) warnings: Vec<String>,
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
        if named[1].is_none() && shimai_io::files::first_file([SYSTEM_FILE.into()])?.is_some() {
            files = [None, Some(SYSTEM_FILE.into())];
        }
        let mut profiles = Profiles::new();
        let mut warnings = Vec::new();
        for (named, default) in named.into_iter().zip(files) {
            let Some(path) = named.clone().or(default) else { continue };
            let is_optional = |kind| {
                let is_needed = path.as_os_str() == SYSTEM_FILE && variable("AWS_ACCESS_KEY_ID").is_none();
                named.is_none() && (kind == ErrorKind::NotFound || kind == ErrorKind::PermissionDenied && !is_needed)
            };
            match key_file::read(&path) {
                Err(error) if is_optional(error.kind()) => Ok(()),
                Err(error) => Err(error.into()),
                Ok(text) => {
                    check_permissions(&path, &text, &mut warnings).and_then(|()| parse_profiles(&text, &mut profiles))
                }
            }
            .with_context(|| path.display().to_string())?;
        }
        let mut settings = Self::resolve(bucket, profiles, &variable)?;
        settings.warnings.extend(warnings);
        Ok(settings)
    }

    pub(crate) fn resolve(bucket: &str, mut profiles: Profiles, variable: Variables<'_>) -> Result<Self> {
        let unused = match variable("AWS_PROFILE") {
            Some(name) => profiles
                .remove(&name)
                .context("the credentials file does not have the profile that AWS_PROFILE names")?,
            None => profiles.remove(bucket).or_else(|| profiles.remove("default")).unwrap_or_default(),
        };
        let mut profile = Profile { unused, variable };
        if let Some(name) = profile.take(&[], "services") {
            let section = profiles.remove(&["services", &name].join(" "));
            profile.unused.extend(section.context("the S3 settings do not have the section that `services` names")?);
        }
        let encryption = [
            ("x-amz-server-side-encryption", profile.header_value("server_side_encryption")?),
            ("x-amz-server-side-encryption-aws-kms-key-id", profile.header_value("sse_kms_key_id")?),
        ];
        Ok(Self {
            credentials: profile.credentials()?,
            url: profile.url(bucket)?,
            region: profile.take(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region").unwrap_or_else(|| "us-east-1".into()),
            ca_bundle: profile.take(&["AWS_CA_BUNDLE"], "ca_bundle").map(PathBuf::from),
            attempts: profile.number(&["AWS_MAX_ATTEMPTS"], "max_attempts", ATTEMPTS)?,
            first_pause: FIRST_PAUSE,
            always_uses_parts: false,
            storage_class: profile.header_value("storage_class")?,
            encryption: encryption.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
            chain_limits: ChainLimits {
                backups: profile.number(&[], "max_chain_backups", CHAIN_LIMITS.backups)?,
                days: profile.number(&[], "max_chain_days", CHAIN_LIMITS.days)?,
            },
            warnings: Vec::from_iter(profile.warning()),
        })
    }
}

/// The chosen profile. Reading a setting removes it, so that the unsupported ones are left.
struct Profile<'a> {
    unused: BTreeMap<String, String>,
    variable: Variables<'a>,
}

impl Profile<'_> {
    fn take(&mut self, variables: &[&str], name: &str) -> Option<String> {
        let stored = self.unused.remove(name);
        variables.iter().find_map(|it| (self.variable)(it)).or(stored)
    }

    fn number(&mut self, variables: &[&str], name: &str, default: u32) -> Result<u32> {
        let number = self.take(variables, name).map_or(Ok(default), |text| text.parse());
        number.ok().with_context(|| format!("the S3 setting {name} must be a number"))
    }

    fn header_value(&mut self, name: &str) -> Result<Option<String>> {
        let value = self.take(&[], name);
        let is_word = value.iter().flat_map(|it| it.chars()).all(|it| it.is_ascii_graphic());
        ensure!(is_word, "the S3 setting {name} must be one word of ASCII");
        Ok(value)
    }

    fn credentials(&mut self) -> Result<Source> {
        let stored = KEY_NAMES.map(|name| self.take(&[], name));
        let process = self.take(&[], "credential_process");
        // The parts of a key must come from one source.
        match (KEY_NAMES.map(|name| (self.variable)(&name.to_ascii_uppercase())), stored, process) {
            ([Some(key), Some(secret), token], ..) => return Ok(Source::Variables(Credentials { key, secret, token })),
            ([None, None, _], [Some(key), Some(secret), token], _) => {
                return Ok(Source::File(Credentials { key, secret, token }));
            }
            ([None, None, _], _, Some(command)) => return Ok(Source::Process(command)),
            _ => {}
        }
        let mut settings = ["role_arn", "sso_session", "sso_start_url"].into_iter();
        match settings.find(|it| self.unused.contains_key(*it)).or_else(|| self.unsupported_variables().next()) {
            Some(name) => bail!(
                "shimai does not support {name}; set `credential_process = aws configure export-credentials --profile NAME` in {SYSTEM_FILE}"
            ),
            None => bail!(
                "there are no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or write them to {SYSTEM_FILE}"
            ),
        }
    }

    fn url(&mut self, bucket: &str) -> Result<Url> {
        let endpoint = self.take(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url").with_context(|| {
            format!("there is no S3 endpoint; set AWS_ENDPOINT_URL, or endpoint_url in {SYSTEM_FILE}")
        })?;
        let style = self.take(&[], "addressing_style");
        if !matches!(style.as_deref(), None | Some("auto" | "path" | "virtual")) {
            self.unused.insert("addressing_style".into(), String::new());
        }
        let url =
            Url::parse(&endpoint).ok().filter(|it| matches!(it.scheme(), "http" | "https") && !endpoint.contains('@'));
        let with_bucket = |mut url: Url| {
            url.path_segments_mut().ok()?.pop_if_empty().push("");
            if style.as_deref() != Some("virtual") {
                return url.join(&format!("{bucket}/")).ok();
            }
            url.set_host(Some(&format!("{bucket}.{}", url.host_str()?))).ok()?;
            Some(url)
        };
        url.and_then(with_bucket).context("invalid S3 endpoint: expected https://HOST[:PORT] or http://HOST[:PORT]")
    }

    fn unsupported_variables(&self) -> impl Iterator<Item = &'static str> {
        UNSUPPORTED_VARIABLES.into_iter().filter(|name| (self.variable)(name).is_some())
    }

    /// Names the settings that were not read, apart from those for the output of the AWS command line.
    fn warning(&self) -> Option<String> {
        let names = self.unused.keys().filter(|name| *name != "output" && !name.starts_with("cli_"));
        // A line may be a pasted key.
        let is_name = |name: &str| {
            name.split(['_', '-', '.']).all(|word| word.len() <= 16 && word.chars().all(char::is_alphanumeric))
        };
        let mut names = Vec::from_iter(names.map(|name| if is_name(name) { name.as_str() } else { "****" }));
        self.unsupported_variables().for_each(|name| names.push(name));
        let names = names.join(",");
        (!names.is_empty()).then(|| {
            warning!(NoEffect, "WARNING: shimai does not support these S3 settings, so they have no effect: {names}")
        })
    }
}

/// Warns if every user can read a secret key, and fails if another user can choose the program that this one runs.
fn check_permissions(path: &Path, text: &str, warnings: &mut Vec<String>) -> Result<()> {
    let metadata = path.metadata()?;
    let file = path.display();
    let mut profiles = Profiles::new();
    parse_profiles(text, &mut profiles)?;
    let has = |name: &str| profiles.values().any(|profile| profile.contains_key(name));
    if has(KEY_NAMES[1]) && metadata.mode() & 0o004 != 0 {
        warnings.push(warning!(
            Existing,
            "WARNING: every user can read the secret key in {file}; remove that permission with `chmod o=`"
        ));
    }
    let is_protected = metadata.mode() & 0o022 == 0 && [0, nix::unistd::geteuid().as_raw()].contains(&metadata.uid());
    ensure!(
        is_protected || !has("credential_process"),
        "the file has credential_process, and another user can change it; correct its owner, and run `chmod go-w`"
    );
    Ok(())
}

/// Adds the settings of a file to `profiles`. Those before the first section belong to `default`, so a file of variables works too.
pub(crate) fn parse_profiles(text: &str, profiles: &mut Profiles) -> Result<()> {
    let mut profile = "default";
    let mut is_other_service = false;
    for (number, line) in key_file::lines(text) {
        if let Some(section) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            profile = section.trim().trim_start_matches("profile ").trim();
            is_other_service = false;
            continue;
        }
        let (name, value) = line.trim_start_matches("export ").split_once(['=', ':']).unwrap_or_default();
        ensure!(!name.is_empty(), "line {number} is neither [PROFILE] nor NAME = VALUE");
        let name = name.trim().to_ascii_lowercase();
        let value = value.trim();
        let name = if KEY_NAMES.contains(&name.as_str()) {
            &name
        } else {
            name.trim_start_matches("aws_").trim_start_matches("default_")
        };
        let value = ['"', '\'']
            .into_iter()
            .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote).filter(|it| !it.contains(quote)))
            .unwrap_or(value);
        if value.is_empty() && profile.split(' ').next() == Some("services") {
            is_other_service = name != "s3";
            profiles.entry(profile.into()).or_default();
        } else if !value.is_empty() && !is_other_service {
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
        let Settings { url, credentials, warnings, .. } = Settings::resolve(bucket, profiles, &variable)?;
        let Credentials { key, secret, token } = credentials.load()?;
        Ok(format!("{url} {key} {secret} {}{}", token.as_deref().unwrap_or("-"), warnings.concat()))
    }

    #[test]
    fn variables_win_over_the_profile_of_the_bucket_and_the_default() {
        assert_eq!(resolve(FILE, "near", &[]).unwrap(), "http://localhost:1/near/ a s= t");
        assert_eq!(resolve(FILE, "far", &[]).unwrap(), "https://far.localhost/ b s -");
        let variables = [("AWS_ACCESS_KEY_ID", "c"), ("AWS_SECRET_ACCESS_KEY", "d")];
        assert_eq!(resolve(FILE, "near", &variables).unwrap(), "http://localhost:1/near/ c d -");
        let with_path = [("AWS_ENDPOINT_URL", "http://localhost/s3")];
        assert_eq!(resolve(FILE, "near", &with_path).unwrap(), "http://localhost/s3/near/ a s= t");
    }

    #[test]
    fn services_section_and_credential_process_are_read_and_other_settings_are_named() {
        let text = r#"credential_process = echo '{"Version":1,"AccessKeyId":"k","SecretAccessKey":"s"}'
            services = own
            output = json
            sse_customer_key = sesame
            PASTEDKEYOFTWENTYCHARS:sesame
            [services own]
            s3 =
              endpoint_url = http://localhost:2
            sts =
              endpoint_url = http://localhost:3"#;
        let found = resolve(text, "b", &[]).unwrap();
        assert!(
            found.starts_with("http://localhost:2/b/ k s -") && found.ends_with(": ****,sse_customer_key"),
            "{found}"
        );
    }

    #[test]
    fn readable_key_is_a_warning_and_a_changeable_program_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let process = "credential_process = true";
        for (text, mode, expected) in
            [(FILE, 0o640, Some(0)), (FILE, 0o644, Some(1)), (process, 0o644, Some(0)), (process, 0o660, None)]
        {
            file.as_file().set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
            let mut warnings = Vec::new();
            assert_eq!(check_permissions(file.path(), text, &mut warnings).ok().map(|()| warnings.len()), expected);
        }
    }

    #[test]
    fn incomplete_settings_are_refused_without_quoting_a_value() {
        for (text, variable, expected) in [
            ("sesame", ("", ""), "line 1"),
            ("role_arn = sesame", ("", ""), "does not support role_arn"),
            ("", ("AWS_WEB_IDENTITY_TOKEN_FILE", "sesame"), "does not support AWS_WEB_IDENTITY_TOKEN_FILE"),
            ("credential_process = echo sesame", ("AWS_ENDPOINT_URL", "http://localhost"), "has not printed"),
            ("credential_process = echo sesame >&2 && false", ("AWS_ENDPOINT_URL", "http://localhost"), "has failed"),
            (FILE, ("AWS_SECRET_ACCESS_KEY", "sesame"), "no S3 credentials"),
            (FILE, ("AWS_ENDPOINT_URL", "http://a:sesame@localhost"), "invalid S3 endpoint"),
            ("aws_access_key_id=a\naws_secret_access_key=sesame", ("AWS_REGION", "r"), "no S3 endpoint"),
        ] {
            let error = format!("{:#}", resolve(text, "near", &[variable]).unwrap_err());
            assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
        }
    }
}
