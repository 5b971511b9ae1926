//! Turns the results of health checks and the statistics of HAProxy into symptoms of the instances under verification.
//!
//! Many services answer some requests with errors at all times. So a new version is compared with the previous one.

use hafen_model::{LogIndex, ResourceId, ServerStatistics};
use hafen_state::{ClaimKey, State, Symptom, SymptomKind};
use std::collections::{BTreeMap, BTreeSet};

/// After this many rounds, the log has the results that other nodes got for the previous version at the same time.
const ROUNDS_FOR_EXCUSE: u32 = 3;

/// HAProxy may need one more interval to notice an instance that has just started.
const SAMPLES_UNTIL_DOWN: u32 = 3;

/// The weight that earlier requests keep with each sample, so that about the last ten samples count.
const WEIGHT_OF_EARLIER_SAMPLES: f64 = 0.9;

/// The usual share of errors is that of the current sample and about this many earlier requests. So it follows the outage
/// of a dependency, and its end.
const BASELINE_REQUESTS: f64 = 50.0;
/// A new version may have 1.5 times the usual share of errors and 2 % more. The rest is room for chance.
const TOLERATED_FACTOR: f64 = 1.5;
const TOLERATED_SHARE: f64 = 0.02;
const TOLERATED_STANDARD_DEVIATIONS: f64 = 3.0;
const TOLERATED_ERRORS: f64 = 1.5;

/// A health check of an instance under verification that has not passed.
#[derive(Debug, Clone)]
pub struct FailedCheck {
    pub key: ClaimKey,
    pub since: LogIndex,
    /// The `failures` of the check.
    pub max_failures: u32,
    pub has_run: bool,
    /// The previous version fails the check too.
    pub is_excused: bool,
}

impl FailedCheck {
    /// `failures` is that of the check.
    pub fn new(state: &State, key: &ClaimKey, since: LogIndex, failures: u32, has_run: bool) -> Self {
        let resource = &key.instance.resource;
        let has_previous_version = !state.previous_version_instances(resource).is_empty();
        Self {
            key: key.clone(),
            since,
            max_failures: if has_previous_version { failures.max(ROUNDS_FOR_EXCUSE) } else { failures },
            has_run,
            is_excused: has_run && state.is_previous_version_failing(resource),
        }
    }
}

/// What the HAProxy that serves the clients of a Balancer says about a backend.
#[derive(Debug, Clone)]
pub struct BackendSample {
    pub balancer: ResourceId,
    pub key: ClaimKey,
    /// The start of the backend's verification, if it has one.
    pub since: Option<LogIndex>,
    pub statistics: ServerStatistics,
}

#[derive(Debug, Clone, Default)]
pub struct SymptomDetector {
    check_failures: BTreeMap<(ClaimKey, LogIndex), u32>,
    backends: BTreeMap<(ResourceId, ClaimKey, Option<LogIndex>), BackendRecord>,
    /// The requests of each Balancer to the instances of each resource that were not under verification.
    baselines: BTreeMap<(ResourceId, ResourceId), RequestCounts>,
}

#[derive(Debug, Clone, Default)]
struct BackendRecord {
    /// HAProxy's counters at the last sample.
    totals: Option<RequestCounts>,
    /// The requests between the last two samples.
    new: RequestCounts,
    recent_errors: f64,
    /// How many of those the previous version would explain.
    expected_errors: f64,
    samples_down: u32,
    /// The sessions at the first sample. None once the backend has answered a request.
    sessions_before_first_response: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct RequestCounts {
    requests: f64,
    errors: f64,
}

impl RequestCounts {
    fn add(&mut self, new: Self, weight_of_earlier: f64) {
        self.requests = self.requests * weight_of_earlier + new.requests;
        self.errors = self.errors * weight_of_earlier + new.errors;
    }

    fn error_share(self) -> f64 {
        self.errors / self.requests.max(1.0)
    }
}

impl BackendRecord {
    fn record(&mut self, statistics: &ServerStatistics) {
        self.samples_down = if statistics.is_up { 0 } else { self.samples_down + 1 };
        let totals = RequestCounts { requests: statistics.responses as f64, errors: statistics.errors as f64 };
        let Some(previous) = self.totals.replace(totals) else {
            self.sessions_before_first_response = statistics.is_http.then_some(statistics.sessions);
            return;
        };
        self.new =
            RequestCounts { requests: totals.requests - previous.requests, errors: totals.errors - previous.errors };
        // A reload has reset the counters.
        if self.new.requests < 0.0 || self.new.errors < 0.0 {
            self.new = totals;
        }
        if self.new.requests > self.new.errors {
            self.sessions_before_first_response = None;
        }
    }

    /// Call it once for each sample.
    fn judge(&mut self, sessions: u64, usual_error_share: f64) -> Option<SymptomKind> {
        let expected_share = TOLERATED_FACTOR * usual_error_share + TOLERATED_SHARE;
        self.expected_errors = self.expected_errors * WEIGHT_OF_EARLIER_SAMPLES + self.new.requests * expected_share;
        self.recent_errors = self.recent_errors * WEIGHT_OF_EARLIER_SAMPLES + self.new.errors;
        let chance = TOLERATED_STANDARD_DEVIATIONS * self.expected_errors.sqrt() + TOLERATED_ERRORS;
        if self.new.errors > 0.0 && self.recent_errors > self.expected_errors + chance {
            Some(SymptomKind::RequestsFail)
        } else if self.samples_down >= SAMPLES_UNTIL_DOWN {
            Some(SymptomKind::BackendDown)
        } else if self.samples_down > 0 {
            Some(SymptomKind::CheckFailed)
        } else if self.sessions_before_first_response.is_some_and(|before| sessions > before) {
            Some(SymptomKind::RequestsPending)
        } else {
            None
        }
    }
}

impl SymptomDetector {
    /// Takes all results of one round, and forgets the instances that are not in it.
    pub fn detect(&mut self, failed_checks: Vec<FailedCheck>, samples: Vec<BackendSample>) -> BTreeSet<Symptom> {
        let mut symptoms = self.judge_checks(failed_checks);
        symptoms.extend(self.judge_backends(samples));
        symptoms
    }

    fn judge_checks(&mut self, failed_checks: Vec<FailedCheck>) -> BTreeSet<Symptom> {
        let previous_failures = std::mem::take(&mut self.check_failures);
        let mut symptoms = BTreeSet::new();
        for FailedCheck { key, since, max_failures, has_run, is_excused } in failed_checks {
            let id = (key.clone(), since);
            // The count begins again afterwards, because the two versions do not recover at the same moment.
            let failures = if is_excused { 0 } else { previous_failures.get(&id).unwrap_or(&0) + 1 };
            self.check_failures.insert(id, failures);
            let kind = if failures < max_failures {
                SymptomKind::CheckFailed
            } else if has_run {
                SymptomKind::CheckKeepsFailing
            } else {
                SymptomKind::CheckCannotRun
            };
            symptoms.insert(Symptom { key, since, kind });
        }
        symptoms
    }

    fn judge_backends(&mut self, mut samples: Vec<BackendSample>) -> Vec<Symptom> {
        // The previous version comes first, so that the baseline covers the same seconds.
        samples.sort_by_key(|sample| sample.since);
        let mut previous_records = std::mem::take(&mut self.backends);
        let mut symptoms = Vec::new();
        let mut is_previous_version_down = BTreeMap::new();
        for BackendSample { balancer, key, since, statistics } in samples {
            let service = (balancer.clone(), key.instance.resource.clone());
            let baseline = self.baselines.entry(service.clone()).or_default();
            let id = (balancer, key.clone(), since);
            let record = previous_records.remove(&id).unwrap_or_default();
            let record = self.backends.entry(id).or_insert(record);
            record.record(&statistics);
            let Some(since) = since else {
                baseline.add(record.new, BASELINE_REQUESTS / (BASELINE_REQUESTS + record.new.requests));
                *is_previous_version_down.entry(service).or_insert(true) &= !statistics.is_up;
                continue;
            };
            if is_previous_version_down.get(&service) == Some(&true) {
                record.samples_down = record.samples_down.min(1);
            }
            if let Some(kind) = record.judge(statistics.sessions, baseline.error_share()) {
                symptoms.push(Symptom { key, since, kind });
            }
        }
        symptoms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SymptomKind::*;

    fn key() -> ClaimKey {
        ClaimKey { instance: "api:0".parse().unwrap(), node: "n1".into() }
    }

    /// The symptom after five samples of each version, with these responses and errors in each sample.
    fn symptom_after_update(previous: (u64, u64), next: (u64, u64), is_up: bool) -> Option<SymptomKind> {
        let mut detector = SymptomDetector::default();
        let mut statistics = ServerStatistics { is_up, ..ServerStatistics::default() };
        let mut symptoms = BTreeSet::new();
        for (since, (responses, errors)) in [[(None, previous); 5], [(Some(LogIndex(1)), next); 5]].concat() {
            statistics.responses += responses;
            statistics.errors += errors;
            let sample = BackendSample { balancer: "shop".into(), key: key(), since, statistics: statistics.clone() };
            symptoms = detector.detect(Vec::new(), vec![sample]);
        }
        symptoms.first().map(|symptom| symptom.kind)
    }

    #[test]
    fn only_errors_beyond_the_usual_ones_are_a_symptom() {
        for (previous, next, expected) in [
            ((100, 0), (100, 10), Some(RequestsFail)),
            ((0, 0), (1, 1), Some(RequestsFail)),
            ((100, 10), (100, 40), Some(RequestsFail)),
            ((100, 0), (100, 1), None),
            ((1000, 100), (1000, 120), None),
            ((100, 100), (100, 0), None),
        ] {
            assert_eq!(symptom_after_update(previous, next, true), expected, "{previous:?}, then {next:?}");
        }
        assert_eq!(symptom_after_update((0, 0), (0, 0), false), Some(BackendDown));
    }

    /// The symptoms of a new version beside the previous one. A round has the errors of each, among 100 responses.
    fn symptoms_side_by_side(rounds: &[(u64, Option<u64>)]) -> BTreeSet<SymptomKind> {
        let mut detector = SymptomDetector::default();
        let mut totals = [(); 2].map(|()| ServerStatistics { is_up: true, ..ServerStatistics::default() });
        let mut kinds = BTreeSet::new();
        for (previous, next) in rounds {
            let mut samples = Vec::new();
            for (statistics, (since, errors)) in
                totals.iter_mut().zip([(Some(LogIndex(1)), *next), (None, Some(*previous))])
            {
                let Some(errors) = errors else { continue };
                statistics.responses += 100;
                statistics.errors += errors;
                samples.push(BackendSample {
                    balancer: "shop".into(),
                    key: key(),
                    since,
                    statistics: statistics.clone(),
                });
            }
            kinds.extend(detector.detect(Vec::new(), samples).iter().map(|symptom| symptom.kind));
        }
        kinds
    }

    #[test]
    fn an_outage_of_all_backends_excuses_errors_only_while_it_lasts() {
        let during_turn = [vec![(0, None); 50], vec![(0, Some(0)), (100, Some(100)), (50, Some(50)), (0, Some(0))]];
        assert_eq!(symptoms_side_by_side(&during_turn.concat()), [].into());
        let before_turn = [vec![(100, None); 50], vec![(0, Some(100)); 3]];
        assert_eq!(symptoms_side_by_side(&before_turn.concat()), [RequestsFail].into());
    }

    #[test]
    fn requests_are_pending_until_the_first_response() {
        for is_http in [true, false] {
            let mut detector = SymptomDetector::default();
            let has_symptom = [(2, 0), (2, 0), (5, 0), (9, 1), (12, 1)].map(|(sessions, responses)| {
                let statistics = ServerStatistics { is_up: true, is_http, sessions, responses, ..Default::default() };
                let sample =
                    BackendSample { balancer: "shop".into(), key: key(), since: Some(LogIndex(1)), statistics };
                !detector.detect(Vec::new(), vec![sample]).is_empty()
            });
            assert_eq!(has_symptom, [false, false, is_http, false, false]);
        }
    }

    #[test]
    fn a_check_that_the_previous_version_fails_too_halts_nothing() {
        let mut detector = SymptomDetector::default();
        let kinds = [false, true, true, true, false, false].map(|is_excused| {
            let check = FailedCheck { key: key(), since: LogIndex(1), max_failures: 2, has_run: true, is_excused };
            detector.detect(vec![check], Vec::new()).first().unwrap().kind
        });
        assert_eq!(kinds, [CheckFailed, CheckFailed, CheckFailed, CheckFailed, CheckFailed, CheckKeepsFailing]);
    }

    #[test]
    fn a_backend_is_excused_only_while_all_backends_of_the_previous_version_are_down() {
        for (is_other_up, expected) in [(false, CheckFailed), (true, BackendDown)] {
            let mut detector = SymptomDetector::default();
            let mut symptoms = BTreeSet::new();
            for _ in 0..5 {
                let backends = [("n1", Some(LogIndex(1)), false), ("n2", None, false), ("n3", None, is_other_up)];
                let samples = backends.map(|(node, since, is_up)| BackendSample {
                    balancer: "shop".into(),
                    key: ClaimKey { node: node.into(), ..key() },
                    since,
                    statistics: ServerStatistics { is_up, ..ServerStatistics::default() },
                });
                symptoms = detector.detect(Vec::new(), samples.into());
            }
            assert_eq!(symptoms.first().unwrap().kind, expected);
        }
    }

    #[test]
    fn only_failed_checks_in_a_row_add_up() {
        let mut detector = SymptomDetector::default();
        let kinds = [true, false, true, true].map(|has_failed| {
            let check = has_failed.then(|| FailedCheck {
                key: key(),
                since: LogIndex(1),
                max_failures: 2,
                has_run: true,
                is_excused: false,
            });
            detector.detect(Vec::from_iter(check), Vec::new()).first().map(|symptom| symptom.kind)
        });
        assert_eq!(kinds, [Some(CheckFailed), None, Some(CheckFailed), Some(CheckKeepsFailing)]);
    }
}
