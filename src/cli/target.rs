//! The resource or volume that a command names.

use std::fmt;
use std::str::FromStr;

/// The target of a command: `RESOURCE`, `RESOURCE/VOLUME` or `all`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The resource name, or `None` for all resources.
    pub resource: Option<String>,
    /// The volume number, or `None` for all volumes of the resource.
    pub volume: Option<u16>,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, volume) = match text.split_once('/') {
            None => (text, None),
            Some((name, volume)) => {
                let number =
                    volume.parse().map_err(|_| format!("invalid volume number {volume:?}: expected 0 to 65535"))?;
                (name, Some(number))
            }
        };
        match name {
            "" => Err("the name of a resource is missing".into()),
            "all" if volume.is_some() => Err("`all` has no volumes; name a resource".into()),
            "all" => Ok(Self { resource: None, volume: None }),
            name => Ok(Self { resource: Some(name.into()), volume }),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.resource.as_deref().unwrap_or("all");
        match self.volume {
            Some(number) => write!(f, "{name}/{number}"),
            None => f.write_str(name),
        }
    }
}
