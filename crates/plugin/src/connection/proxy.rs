//! Chooses the HTTP or SOCKS proxy for the API server, by kubectl's rules.

use std::net::IpAddr;

use anyhow::{Context as _, Result, bail};
use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;

/// No error repeats the proxy's address, because it may hold a password.
pub(super) fn choose(
    server: &Uri,
    of_kubeconfig: Option<String>,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Option<Uri>> {
    let variable = |name: &str| {
        [environment(name), environment(&name.to_lowercase())].into_iter().flatten().find(|it| !it.is_empty())
    };
    let (name, port) =
        if server.scheme_str() == Some("http") { ("HTTP_PROXY", 80) } else { ("HTTPS_PROXY", 443) };
    let is_direct = is_exempt(server, port, &variable("NO_PROXY").unwrap_or_default());
    let (source, address) = match (of_kubeconfig.filter(|it| !it.is_empty()), variable(name)) {
        (Some(address), _) => ("proxy-url in the kubeconfig", address),
        (None, Some(address)) if !is_direct => (name, address),
        _ => return Ok(None),
    };
    let address = match address.split_once("://") {
        None => format!("http://{address}"),
        Some(("socks5h", rest)) => format!("socks5://{rest}"),
        Some(("http" | "https" | "socks5", _)) => address,
        Some(_) => bail!("{source} must begin with http://, https:// or socks5://"),
    };
    address.parse().map(Some).with_context(|| format!("{source} is not a URL"))
}

fn is_exempt(server: &Uri, default_port: u16, no_proxy: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']).to_lowercase();
    let address = host.parse::<IpAddr>().ok();
    let port = format!(":{}", server.port_u16().unwrap_or(default_port));
    let matches = |entry: &str| match entry.strip_suffix(&port).unwrap_or(entry).trim_matches(['[', ']']) {
        "" => false,
        "*" => true,
        range if address.is_some() => {
            Matcher::builder().all("unused").no(range).build_lossy().intercept(server).is_none()
        }
        domain => host == domain || host.ends_with(&format!(".{}", domain.trim_start_matches(['*', '.']))),
    };
    host == "localhost"
        || address.is_some_and(|it| it.is_loopback())
        || no_proxy.to_lowercase().split(',').map(str::trim).any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_and_the_loopback_exempt_only_from_the_proxy_of_the_environment() {
        for (server, no_proxy, is_direct) in [
            ("api.example.test", "", false),
            ("api.example.test", "proxy,ample.test,", false),
            ("api.example.test", "other, Example.test,", true),
            ("api.example.test", "*.example.test:443", true),
            ("api.example.test:6443", "example.test:443", false),
            ("example.test", ".example.test", false),
            ("192.0.2.1", "192.0.2.0/24", true),
            ("192.0.2.1", "192.0.2.2", false),
            ("192.0.2.1", "*", true),
            ("127.0.0.1:6443", "", true),
            ("[::1]:6443", "", true),
            ("localhost", "", true),
        ] {
            let environment = |name: &str| match name {
                "https_proxy" => Some("proxy:3128".to_owned()),
                "NO_PROXY" => Some(no_proxy.to_owned()),
                _ => None,
            };
            let server = format!("https://{server}").parse().unwrap();
            let expected = (!is_direct).then(|| Uri::from_static("http://proxy:3128"));
            assert_eq!(choose(&server, None, environment).unwrap(), expected, "{server} {no_proxy}");
            let own = choose(&server, Some("socks5://own:1080".to_owned()), environment).unwrap();
            assert_eq!(own, Some(Uri::from_static("socks5://own:1080")));
        }
    }
}
