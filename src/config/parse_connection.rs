//! Parses addresses, connections, paths, meshes and proxies.

use super::error::{ConfigError, ConfigErrorKind, Place};
use super::lexer::{TokenKind, is_word_character};
use super::options::Section;
use super::parse::{Cursor, unknown};
use super::parse_host::VOLUME_MAX;
use super::syntax::{ConnectionConfig, EndpointConfig, HostProxy, Located, MeshConfig, Options, PathConfig, Proxy};
use super::value::{Address, Family};

/// The longest IPv6 zone. A zone is an interface name, and this is Linux's limit for those.
const ZONE_BYTES_MAX: usize = 15;

impl Cursor {
    /// Parses `[family] host:port`.
    pub(super) fn address(&mut self) -> Result<Address, ConfigError> {
        let family = match self.peek() {
            TokenKind::Word(word, false) => Family::from_name(word),
            _ => None,
        };
        if family.is_some() {
            self.word("an address family")?;
        }
        let at = self.place();
        let (host, is_six) =
            if self.take('[') { (self.bracketed()?, true) } else { (self.word("an address")?.0, false) };
        self.sign(':')?;
        let port = self.port()?;
        let family = family.unwrap_or(Family::Ipv4);
        if is_six != (family == Family::Ipv6) {
            let rule = "an IPv6 address is written ipv6 [ADDRESS]:PORT, any other one without brackets";
            return Err(ConfigError::new(&at, ConfigErrorKind::Rule(rule)));
        }
        let address = Address { family, host, port };
        let is_valid = match family {
            Family::Ipv6 => {
                let (address, zone) = address.host.split_once('%').unwrap_or((&address.host, ""));
                let is_zone = zone.len() <= ZONE_BYTES_MAX && zone.chars().all(is_word_character);
                is_zone && address.parse::<core::net::Ipv6Addr>().is_ok()
            }
            _ => address.ip().is_some_and(|ip| ip.is_ipv4()),
        };
        if !is_valid {
            self.errors
                .push(ConfigError::new(&at, ConfigErrorKind::Rule("this is not a valid IP address of its family")));
        }
        if let Some(ip) = address.ip().filter(|ip| ip.is_ipv4() && ip.to_string() != address.host) {
            self.remark(&at, format!("{} means {ip}: a number with a leading zero is octal", address.host));
        }
        Ok(address)
    }

    fn port(&mut self) -> Result<u16, ConfigError> {
        let port = self.small_number("port", 1..=u64::from(u16::MAX))?;
        Ok(u16::try_from(port).unwrap_or(u16::MAX))
    }

    /// Parses an IPv6 address up to its closing bracket. Each colon is a separate token.
    fn bracketed(&mut self) -> Result<String, ConfigError> {
        let mut host = String::new();
        loop {
            if self.take(']') {
                return Ok(host);
            } else if self.take(':') {
                host.push(':');
            } else if self.take_stray('%') {
                host.push('%');
            } else {
                host.push_str(&self.word("an IPv6 address or ']'")?.0);
            }
        }
    }

    /// Parses `on HOST… { inside A; outside A; options { } }` after the keyword `proxy`.
    pub(super) fn host_proxy(&mut self) -> Result<HostProxy, ConfigError> {
        if !self.take_word("on") {
            return Err(self.unexpected("on"));
        }
        let hosts = self.names_before_block()?;
        let mut proxy = HostProxy { hosts, inside: None, outside: None, options: Proxy::default() };
        self.sign('{')?;
        while !self.take('}') {
            let (word, place) = self.word("inside, outside, options or '}'")?;
            match word.as_str() {
                "inside" => proxy.inside = Some(self.address_line()?),
                "outside" => proxy.outside = Some(self.address_line()?),
                "options" => self.proxy_options(&mut proxy.options)?,
                "skip" => self.skip()?,
                _ => return Err(unknown(&place, &word, "proxy", ["inside", "outside", "options"].into_iter())),
            }
        }
        for (what, address) in [("inside", &proxy.inside), ("outside", &proxy.outside)] {
            if address.is_none() {
                let owner = format!("proxy on {}", proxy.hosts.join(" "));
                let kind = ConfigErrorKind::Missing { owner, what: what.to_owned() };
                self.errors.push(ConfigError::new(&self.place(), kind));
            }
        }
        Ok(proxy)
    }

    fn address_line(&mut self) -> Result<Address, ConfigError> {
        let address = self.address()?;
        self.sign(';')?;
        Ok(address)
    }

    pub(super) fn connection(&mut self, place: Place) -> Result<ConnectionConfig, ConfigError> {
        if matches!(self.peek(), TokenKind::Word(..)) {
            self.word("a name")?;
        }
        let net = Options::default();
        let disk = Options::default();
        let mut connection = ConnectionConfig { place, paths: Vec::new(), net, disk, volumes: Vec::new() };
        let mut seen = Vec::new();
        self.sign('{')?;
        while !self.take('}') {
            let (word, place) = self.word("a setting of the connection or '}'")?;
            match word.as_str() {
                "skip" => self.skip()?,
                "host" => {
                    let end = self.endpoint()?;
                    connection.add_implicit_end(end, &place)?;
                }
                "address" => {
                    let end = self.endpoint_by_address(place.clone())?;
                    connection.add_implicit_end(end, &place)?;
                }
                "path" => connection.paths.push(self.path(&place)?),
                "net" => {
                    self.check_once("net", &place, &mut seen);
                    connection.net = self.options(Section::Net)?;
                }
                "disk" => {
                    connection.disk = self.options(Section::Disk)?;
                }
                "volume" => connection.volumes.push(self.peer_volume()?),
                _ => {
                    let known = ["host", "path", "net", "disk", "volume"].into_iter();
                    return Err(unknown(&place, &word, "connection", known));
                }
            }
        }
        connection.check_ends()?;
        Ok(connection)
    }

    fn path(&mut self, place: &Place) -> Result<PathConfig, ConfigError> {
        let mut ends = Vec::new();
        self.sign('{')?;
        while !self.take('}') {
            let (word, at) = self.word("host or '}'")?;
            match word.as_str() {
                "skip" => self.skip()?,
                "host" => ends.push(self.endpoint()?),
                "address" => ends.push(self.endpoint_by_address(at)?),
                _ => return Err(unknown(&at, &word, "path", ["host"].into_iter())),
            }
        }
        if ends.len() == 2 {
            Ok(PathConfig { implicit: false, ends })
        } else {
            Err(ConfigError::new(place, ConfigErrorKind::Rule("a path has two ends")))
        }
    }

    fn endpoint(&mut self) -> Result<EndpointConfig, ConfigError> {
        let (mut host, place) = self.word("a host name")?;
        // A floating host is named by its address.
        if let Some(family) = Family::from_name(&host)
            && matches!(self.peek(), TokenKind::Word(..) | TokenKind::Punctuation('['))
        {
            host = family.to_string();
            let is_six = self.take('[');
            let address = if is_six { self.bracketed()? } else { self.word("an address")?.0 };
            host = if is_six { format!("{host} [{address}]") } else { format!("{host} {address}") };
        }
        while self.take(':') {
            host.push(':');
            host.push_str(&self.word("a port")?.0);
        }
        let mut end = EndpointConfig { host, place, address: None, port: None, proxy: None };
        if self.take_word("address") {
            end.address = Some(self.address()?);
        } else if self.take_word("port") {
            let port = self.port()?;
            end.port = Some(port);
        }
        self.endpoint_tail(end)
    }

    /// An end without `host`. Its name stays empty until all hosts of the resource have been read.
    fn endpoint_by_address(&mut self, place: Place) -> Result<EndpointConfig, ConfigError> {
        let address = Some(self.address()?);
        self.endpoint_tail(EndpointConfig { host: String::new(), place, address, port: None, proxy: None })
    }

    /// Parses what ends a connection endpoint: `via proxy …` or the semicolon.
    fn endpoint_tail(&mut self, mut end: EndpointConfig) -> Result<EndpointConfig, ConfigError> {
        if self.take_word("via") {
            if !self.take_word("proxy") {
                return Err(self.unexpected("proxy"));
            }
            end.proxy = Some(self.host_proxy()?);
            self.take(';');
            return Ok(end);
        }
        self.sign(';')?;
        Ok(end)
    }

    fn peer_volume(&mut self) -> Result<(u16, Options), ConfigError> {
        let number = self.small_number("volume", 0..=u64::from(VOLUME_MAX))?;
        let mut options = Options::default();
        self.sign('{')?;
        while !self.take('}') {
            let (word, place) = self.word("disk or '}'")?;
            match word.as_str() {
                "skip" => self.skip()?,
                "disk" => options = self.options(Section::Disk)?,
                _ => return Err(unknown(&place, &word, "a connection's volume", ["disk"].into_iter())),
            }
        }
        Ok((u16::try_from(number).unwrap_or(VOLUME_MAX), options))
    }

    pub(super) fn mesh(&mut self, place: Place) -> Result<MeshConfig, ConfigError> {
        if matches!(self.peek(), TokenKind::Word(..)) {
            self.word("a name")?;
        }
        let net = Options::default();
        let disk = Options::default();
        let mut mesh = MeshConfig { place, hosts: Vec::new(), net, disk, volumes: Vec::new() };
        let mut seen = Vec::new();
        self.sign('{')?;
        while !self.take('}') {
            let (word, place) = self.word("hosts, net or '}'")?;
            match word.as_str() {
                "skip" => self.skip()?,
                "hosts" => {
                    while !self.take(';') {
                        let (value, place) = self.word("a host name or ';'")?;
                        mesh.hosts.push(Located { value, place });
                    }
                }
                "net" => {
                    self.check_once("net", &place, &mut seen);
                    mesh.net = self.options(Section::Net)?;
                }
                _ => return Err(unknown(&place, &word, "connection-mesh", ["hosts", "net"].into_iter())),
            }
        }
        Ok(mesh)
    }
}

impl ConnectionConfig {
    fn add_implicit_end(&mut self, end: EndpointConfig, place: &Place) -> Result<(), ConfigError> {
        let rule = match self.paths.first_mut() {
            None => {
                self.paths.push(PathConfig { implicit: true, ends: vec![end] });
                return Ok(());
            }
            Some(path) if path.implicit && path.ends.len() < 2 => {
                path.ends.push(end);
                return Ok(());
            }
            Some(path) if path.implicit => "a connection has two ends",
            Some(_) => "a connection has either hosts or paths",
        };
        Err(ConfigError::new(place, ConfigErrorKind::Rule(rule)))
    }

    fn check_ends(&self) -> Result<(), ConfigError> {
        let rule = if self.paths.is_empty() {
            "a connection has two ends"
        } else if self.paths.len() > 1 && self.paths.iter().any(|path| path.implicit) {
            "a connection has either hosts or paths"
        } else if self.paths.iter().any(|path| path.ends.len() != 2) {
            "a connection has two ends"
        } else {
            return Ok(());
        };
        Err(ConfigError::new(&self.place, ConfigErrorKind::Rule(rule)))
    }
}
