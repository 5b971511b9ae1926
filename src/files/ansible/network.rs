//! The filter `ipaddr` of the collection `ansible.utils`, for addresses and prefixes.

use super::require_defined;
use crate::template::invalid;
use ipnet::IpNet;
use minijinja::value::ValueKind;
use minijinja::{Environment, Error, Value};
use std::net::IpAddr;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    Any,
    V4,
    V6,
}

pub fn add_to(environment: &mut Environment<'static>) {
    for collection in ["", "ansible.utils.", "ansible.netcommon."] {
        for (name, family) in [("ipaddr", Family::Any), ("ipv4", Family::V4), ("ipv6", Family::V6)] {
            environment.add_filter(format!("{collection}{name}"), move |value: Value, query: Option<String>| {
                ipaddr(&value, query.as_deref().unwrap_or_default(), family)
            });
        }
    }
}

/// Answers a query for one address, or for each address of a list. Anything else gives `false`, or is left out.
fn ipaddr(value: &Value, query: &str, family: Family) -> Result<Value, Error> {
    if !matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable) {
        return answer(value, query, family);
    }
    let mut answers = Vec::new();
    for item in value.try_iter()? {
        answers.extend(Some(answer(&item, query, family)?).filter(Value::is_true));
    }
    Ok(answers.into())
}

fn answer(value: &Value, query: &str, family: Family) -> Result<Value, Error> {
    let text = require_defined(value)?.to_string();
    let parsed = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    let net = match parsed {
        Ok(net) => net,
        // Ansible also reads integers, shortened addresses and netmasks.
        Err(_) if !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || "./".contains(c)) => {
            return Err(invalid(format!("`{text}` is not an address such as 192.0.2.1 or 192.0.2.0/24")));
        }
        Err(_) => return Ok(false.into()),
    };
    let is_v4 = net.addr().is_ipv4();
    if family == (if is_v4 { Family::V6 } else { Family::V4 }) {
        return Ok(false.into());
    }
    let host_bits = net.max_prefix_len() - net.prefix_len();
    let is_network = host_bits > 1 && net.addr() == net.network();
    Ok(match query {
        "" if text.contains('/') => net.to_string().into(),
        "" => net.addr().to_string().into(),
        "address" => (!is_network || !is_v4).then(|| net.addr().to_string()).into(),
        "host" => (!is_network).then(|| net.to_string()).into(),
        "net" => (host_bits > 0 && net.addr() == net.network()).then(|| net.to_string()).into(),
        "subnet" => net.trunc().to_string().into(),
        "network" => net.network().to_string().into(),
        "netmask" => net.netmask().to_string().into(),
        "broadcast" => (host_bits > 1).then(|| net.broadcast().to_string()).into(),
        "prefix" => net.prefix_len().into(),
        "version" => Value::from(if is_v4 { 4 } else { 6 }),
        "revdns" => reverse_dns_name(net.addr()).into(),
        _ => return Err(invalid(format!("the query `{query}` of `ipaddr` is not supported"))),
    })
}

fn reverse_dns_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa.")
        }
        IpAddr::V6(address) => {
            let digits = format!("{:032x}", u128::from(address));
            digits.chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa."
        }
    }
}
