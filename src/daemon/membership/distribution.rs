//! Tells which distribution a node runs, so that `hafen new service` can use its paths and units.

use crate::peer::{PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_net::RequestRetryPolicy;
use std::time::Duration;

pub(crate) struct ReadDistribution;

impl PeerCall for ReadDistribution {
    const PATH: &str = "/node/distribution";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Request = ();
    type Response = Vec<String>;

    async fn answer(_: &Daemon, (): ()) -> Vec<String> {
        distribution_ids(&tokio::fs::read_to_string("/etc/os-release").await.unwrap_or_default())
    }
}

fn distribution_ids(os_release: &str) -> Vec<String> {
    let mut ids = Vec::new();
    for prefix in ["ID=", "ID_LIKE="] {
        let value = os_release.lines().find_map(|line| line.strip_prefix(prefix)).unwrap_or_default();
        ids.extend(value.trim_matches(['"', '\'']).split_whitespace().map(str::to_owned));
    }
    ids
}
