//! Talks to the HAProxy of a Balancer through its master socket (HAProxy's Management Guide, section 9.4).
//!
//! Deliberately absent: changing the state of servers. A reload would forget it, so gates do that instead.

use crate::Certificate;
use hafen_model::text::output::ProgramOutput;
use hafen_model::{Balancer, ProxyReport, ResourceId, ServerStatistics};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// A hanging HAProxy must not delay a move or a status for long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The master answers `reload` only when the new worker has read its certificates and bound its ports.
const RELOAD_ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
#[error("HAProxy has not started a new worker; `hafen logs {0}` shows why")]
pub struct ReloadError(ResourceId);

/// The statistics and the certificate of a Balancer on this node.
pub async fn proxy_report(balancer: &ResourceId) -> ProxyReport {
    let statistics = request(balancer, "@1 show stat -1 4 -1 typed").await;
    let mut report = statistics.map(|text| parse_servers(&text)).unwrap_or_default();
    for (index, Certificate { validity, .. }) in Certificate::of_installed(balancer).await {
        report.certificates_begin_ms.insert(index, validity.begins_ms);
        match index {
            0 => report.certificate_expires_ms = Some(validity.expires_ms),
            _ => _ = report.other_certificates_expire_ms.insert(index, validity.expires_ms),
        }
    }
    report
}

/// Starts a new worker. The previous one closes each of its connections after the next response.
///
/// After a failed reload, HAProxy keeps serving with its previous configuration. Since version 2.7 the master says
/// whether the reload has worked. Only before that does a new worker prove it: 3.2 also lists one that is about to fail.
pub(crate) async fn reload(balancer: &ResourceId) -> Result<(), ReloadError> {
    match try_reload(balancer).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(ReloadError(balancer.clone())),
    }
}

async fn try_reload(balancer: &ResourceId) -> Result<bool, Elapsed> {
    let previous_workers = timeout(RELOAD_TIMEOUT, wait_for_workers(balancer)).await?;
    if let Some(has_succeeded) = timeout(RELOAD_ANSWER_TIMEOUT, send_reload(balancer)).await? {
        return Ok(has_succeeded);
    }
    timeout(RELOAD_TIMEOUT, wait_for_new_worker(balancer, &previous_workers)).await?;
    Ok(true)
}

/// Returns whether the reload has succeeded, or None if the master closes the connection without saying so.
async fn send_reload(balancer: &ResourceId) -> Option<bool> {
    loop {
        match exchange(balancer, "reload").await {
            Err(error) if is_master_away(&error) => tokio::time::sleep(RELOAD_POLL_INTERVAL).await,
            answer => return parse_reload_answer(&answer.ok()?),
        }
    }
}

fn parse_reload_answer(answer: &str) -> Option<bool> {
    Some(answer.lines().find_map(|line| line.strip_prefix("Success="))? == "1")
}

async fn wait_for_new_worker(balancer: &ResourceId, previous_workers: &[u32]) {
    while wait_for_workers(balancer).await.iter().all(|pid| previous_workers.contains(pid)) {
        tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
    }
}

/// The master closes its socket for a moment during each reload.
fn is_master_away(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
}

async fn wait_for_workers(balancer: &ResourceId) -> Vec<u32> {
    loop {
        if let Some(pids) = workers(balancer).await {
            return pids;
        }
        tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
    }
}

/// The process ids of the current and the previous workers. None if the master does not name any.
async fn workers(balancer: &ResourceId) -> Option<Vec<u32>> {
    let pids = parse_workers(&request(balancer, "show proc").await.ok()?);
    if pids.is_empty() { None } else { Some(pids) }
}

/// The clients that have a request or a tunnel in progress, in any worker. None if that is unknown.
pub(crate) async fn active_clients(balancer: &ResourceId) -> Option<BTreeSet<SocketAddr>> {
    let mut clients = BTreeSet::new();
    for pid in workers(balancer).await? {
        clients.extend(parse_clients(&request(balancer, &format!("@!{pid} show sess")).await.ok()?)?);
    }
    Some(clients)
}

async fn request(balancer: &ResourceId, command: &str) -> io::Result<String> {
    timeout(REQUEST_TIMEOUT, exchange(balancer, command)).await?
}

async fn exchange(balancer: &ResourceId, command: &str) -> io::Result<String> {
    let mut socket = UnixStream::connect(Balancer::master_socket(balancer.as_str())).await?;
    socket.write_all(format!("{command}\n").as_bytes()).await?;
    socket.shutdown().await?;
    let mut answer = Vec::new();
    socket.read_to_end(&mut answer).await?;
    Ok(ProgramOutput::from_bytes(&answer).into_exposed())
}

fn parse_workers(processes: &str) -> Vec<u32> {
    let mut pids = Vec::new();
    for line in processes.lines() {
        if let [pid, "worker", ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            pids.extend(pid.parse::<u32>());
        }
    }
    pids
}

/// Returns `None` for an error message. A list of streams always has the stream of the query itself.
fn parse_clients(streams: &str) -> Option<Vec<SocketAddr>> {
    if !streams.starts_with("0x") {
        return None;
    }
    let sources = streams.split_whitespace().filter_map(|word| word.strip_prefix("src="));
    Some(sources.filter_map(parse_source).collect())
}

/// HAProxy writes an IPv6 address without brackets.
fn parse_source(source: &str) -> Option<SocketAddr> {
    let (address, port) = source.rsplit_once(':')?;
    Some(SocketAddr::new(address.parse().ok()?, port.parse().ok()?))
}

#[derive(Default)]
struct ListedServer {
    name: String,
    is_checked: bool,
    statistics: ServerStatistics,
}

/// Parses lines such as `S.3.1.17.status.1:SGP:str:UP`. The names of a proxy and of its server come before the other
/// fields.
fn parse_servers(statistics: &str) -> ProxyReport {
    let mut servers: Vec<ListedServer> = Vec::new();
    let mut broken_responses = 0;
    for line in statistics.lines() {
        let [position, _tags, _type, value] = line.splitn(4, ':').collect::<Vec<_>>()[..] else { continue };
        let field = position.split('.').nth(4).unwrap_or_default();
        if field == "pxname" {
            servers.push(ListedServer::default());
        }
        let Some(ListedServer { name, is_checked, statistics: server }) = servers.last_mut() else { continue };
        match field {
            "pxname" => value.clone_into(&mut server.proxy),
            "svname" => value.clone_into(name),
            "status" => {
                *is_checked = value != "no check";
                server.is_up = value.starts_with("UP") || !*is_checked;
            }
            "scur" => server.sessions = value.parse().unwrap_or(0),
            "rate" => server.sessions_per_second = value.parse().unwrap_or(0),
            "hrsp_1xx" | "hrsp_2xx" | "hrsp_3xx" | "hrsp_4xx" => server.responses += value.parse().unwrap_or(0),
            "eresp" => broken_responses = value.parse().unwrap_or(0),
            // Only the mode `http` has this field, which follows `eresp`.
            "hrsp_5xx" => {
                server.is_http = true;
                server.errors = broken_responses + value.parse().unwrap_or(0);
                server.responses += server.errors;
            }
            "check_desc" => value.clone_into(&mut server.check_result),
            "check_code" => server.check_status = value.parse().ok().filter(|status| *status != 0),
            _ => {}
        }
    }
    let mut report = ProxyReport::default();
    let first_servers = report.servers.insert(BTreeMap::new());
    for ListedServer { name, is_checked, statistics } in servers {
        first_servers.entry(name.clone()).or_insert_with(|| statistics.clone());
        if is_checked {
            report.servers_by_proxy.entry(statistics.proxy.clone()).or_default().insert(name, statistics);
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate_expiry_ms(file: &[u8]) -> Option<u64> {
        Certificate::from_pem(file).map(|certificate| certificate.validity.expires_ms)
    }

    #[test]
    fn the_answer_to_a_reload_says_whether_it_has_worked() {
        assert_eq!(parse_reload_answer("Success=1\n--\n[NOTICE]   (7) : Loading success.\n"), Some(true));
        assert_eq!(parse_reload_answer("Success=0\n--\n[ALERT]    (7) : cannot bind socket\n"), Some(false));
        assert_eq!(parse_reload_answer(""), None);
    }

    #[test]
    fn old_workers_count_too() {
        let processes = "#<PID> <type> <reloads> <uptime> <version>\n70 master 1 [failed: 0] 0d00h01m 2.6.12\n\
                         # workers\n93 worker 0 0d00h00m 2.6.12\n# old workers\n72 worker 1 0d00h01m 2.6.12\n";
        assert_eq!(parse_workers(processes), [93, 72]);
    }

    #[test]
    fn an_error_is_not_an_empty_list_of_clients() {
        let streams = "0x55a: proto=tcpv6 src=2001:db8::7:4711 fe=clients be=backends\n0x55b: proto=sockpair ts=00\n";
        assert_eq!(parse_clients(streams), Some(vec!["[2001:db8::7]:4711".parse().unwrap()]));
        assert_eq!(parse_clients("Can't connect to the target CLI!\n"), None);
    }

    #[test]
    fn the_certificate_may_follow_its_key() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        let file = key.serialize_pem() + &params.self_signed(&key).unwrap().pem();
        assert_eq!(certificate_expiry_ms(file.as_bytes()), Some(1_893_456_000_000));
        assert_eq!(certificate_expiry_ms(key.serialize_pem().as_bytes()), None);
    }
}
