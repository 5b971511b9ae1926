//! The clients of the services. They run all the time on the client host, and every request has a deadline.

use super::event::Service;
use super::manifests;
use super::model::Definition;
use crate::databases::Writer;
use crate::lab::{Lab, http_get};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// One request that times out may only mean that the host is busy.
const MAX_FAILURES_IN_A_ROW: usize = 1;
/// Writes pause for about 3 s when a replica drops out.
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(5);
/// So many requests in a row reach every backend of a Balancer.
const REQUESTS_PER_ROUND: usize = 6;

/// What the latest requests have got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    None,
    /// Answers and failures, or answers of several versions.
    Mixed,
    Version(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Answer {
    version: u64,
    /// The node and its processes.
    server: String,
}

/// The end of each request, with its answer.
type Requests = Vec<(Instant, Option<Answer>)>;

pub struct Clients<'l> {
    lab: &'l Lab,
    /// By endpoint. A client ends when its entry is dropped.
    requests: BTreeMap<String, (Service, Arc<Mutex<Requests>>)>,
    pub writer: Option<Writer<'l>>,
}

impl<'l> Clients<'l> {
    pub fn new(lab: &'l Lab) -> Self {
        Self { lab, requests: BTreeMap::new(), writer: None }
    }

    /// Starts the client for this address of a service, unless it runs.
    pub fn watch(&mut self, service: Service, definition: Definition) {
        let endpoint = manifests::endpoint(service, definition);
        if service == Service::Orders || self.requests.contains_key(&endpoint) {
            return;
        }
        let requests = Arc::default();
        let weak_requests = Arc::downgrade(&requests);
        self.requests.insert(endpoint.clone(), (service, requests));
        self.lab.spawn_on_client(move || send_requests(&endpoint, &weak_requests));
    }

    pub fn response(&self, service: Service, definition: Definition) -> Response {
        if service == Service::Orders {
            let is_writing = self.writer.as_ref().is_some_and(|writer| writer.time_since_last_row() < REQUEST_TIMEOUT);
            return if is_writing { Response::Version(definition.version) } else { Response::None };
        }
        match self.requests.get(&manifests::endpoint(service, definition)) {
            Some((_, requests)) => latest_response(&requests.lock().expect("no holder panics")),
            None => Response::None,
        }
    }

    /// The node and the processes that have answered the latest request. None for the database.
    pub fn server(&self, service: Service, definition: Definition) -> Option<String> {
        let (_, requests) = self.requests.get(&manifests::endpoint(service, definition))?;
        let (_, answer) = requests.lock().expect("no holder panics").last()?.clone();
        Some(answer?.server)
    }

    /// The longest time between two answers at the present address.
    pub fn longest_outage(&self, service: Service, definition: Definition, since: Instant) -> Duration {
        if let (Service::Orders, Some(writer)) = (service, &self.writer) {
            return writer.longest_outage_since(since);
        }
        let Some((_, requests)) = self.requests.get(&manifests::endpoint(service, definition)) else {
            return Duration::ZERO;
        };
        let (mut answered_at, mut longest) = (since, Duration::ZERO);
        for (ended_at, answer) in requests.lock().expect("no holder panics").iter() {
            if answer.is_some() && *ended_at > since {
                longest = longest.max(*ended_at - answered_at);
                answered_at = *ended_at;
            }
        }
        longest
    }

    /// Whether a service that answered at that moment has had a gap or a new process since.
    pub fn was_interrupted(&self, service: Service, since: Instant) -> bool {
        if let (Service::Orders, Some(writer)) = (service, &self.writer) {
            return writer.longest_outage_since(since).max(writer.time_since_last_row()) > MAX_WRITE_PAUSE;
        }
        let mut clients = self.requests.values().filter(|(other, _)| *other == service);
        clients.any(|(_, requests)| has_interruption(service, &requests.lock().expect("no holder panics"), since))
    }
}

fn send_requests(endpoint: &str, requests: &Weak<Mutex<Requests>>) {
    loop {
        let answer = http_get(endpoint, REQUEST_TIMEOUT).ok().and_then(|body| parse_answer(&body));
        let Some(requests) = requests.upgrade() else { return };
        requests.lock().expect("no holder panics").push((Instant::now(), answer));
        std::thread::sleep(REQUEST_INTERVAL);
    }
}

/// None for the error page of a Balancer or a replica.
fn parse_answer(body: &str) -> Option<Answer> {
    let (version, server) = body.split_once(' ')?;
    Some(Answer { version: version.parse().ok()?, server: server.to_owned() })
}

fn latest_response(requests: &Requests) -> Response {
    let latest = requests.iter().rev().take(REQUESTS_PER_ROUND);
    let versions = Vec::from_iter(latest.map(|(_, answer)| answer.as_ref().map(|answer| answer.version)));
    match versions[..] {
        [] | [None] | [None, None, ..] => Response::None,
        [Some(version), ..] if versions == [Some(version); REQUESTS_PER_ROUND] => Response::Version(version),
        _ => Response::Mixed,
    }
}

fn has_interruption(service: Service, requests: &Requests, since: Instant) -> bool {
    let first = requests.partition_point(|(ended_at, _)| *ended_at < since).saturating_sub(1);
    let Some((_, Some(first_answer))) = requests.get(first) else { return false };
    let mut failure_count = 0;
    for (_, answer) in &requests[first..] {
        failure_count = if answer.is_some() { 0 } else { failure_count + 1 };
        let has_new_server = answer.as_ref().is_some_and(|answer| answer.server != first_answer.server);
        if failure_count > MAX_FAILURES_IN_A_ROW || (has_new_server && service != Service::Shop) {
            return true;
        }
    }
    false
}
