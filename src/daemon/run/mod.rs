//! The life of a daemon, from its start to its end.

pub(crate) mod disk;
pub(crate) mod effects;
pub(crate) mod event_loop;
pub(crate) mod fencing;
pub(crate) mod rounds;
pub(crate) mod transport;

use super::{DaemonError, RunOptions, private, shared};
use crate::deploy::{follow, history, sync};
use crate::membership::setup::{NodeFacts, log_identity};
use crate::membership::{addresses, members, recover, retired, setup};
use crate::serve::outputs::Outputs;
use crate::serve::{backend, routes};
use effects::Performer;
use event_loop::{Inputs, Insight};
use hafen_agent::{self as agent, Runner, Watchdog, install_shims};
use hafen_log::{self as log, RaftLog};
use hafen_model::Detection;
use hafen_net::{self as net, HeartbeatConfig, Heartbeats, Identity, Peers, clock};
use hafen_reconcile as reconcile;
use hafen_source::Repo;
use hafen_state::port::Log;
use hafen_state::{FEATURE_LEVEL, JoinFacts};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use transport::PeerTransport;

/// How many ends of processes may wait for the core. The sender waits while the queue is full.
const MAX_DEATHS: usize = 256;
/// How long to wait for the core after a signal. The core's own limits are shorter, so this only matters if it does not
/// answer.
const RESTART: Duration = Duration::from_secs(8);
/// How long open requests and tasks may go on when the daemon ends.
const LAST_WORDS: Duration = Duration::from_millis(300);

/// Runs until the node has left, a signal ends the daemon, or it cannot go on. Returns true if the node has left and
/// nothing runs here.
pub(super) async fn run(options: &RunOptions) -> Result<bool, DaemonError> {
    let data_dir = options.data_dir.clone();
    let run_dir = run_dir(&data_dir);
    let identity = Identity::load(&data_dir)?;
    let facts = addresses::at_start(&data_dir, NodeFacts::load(&data_dir)?)?;
    let peers = Peers::new(&identity, facts.addresses.clone())?;
    peers.set(facts.peers.clone())?;
    // Take over the watchdog first: its time-out is running, and opening the log may take longer than that. The earlier
    // daemon's permission to pet it still holds. If that daemon still runs, it holds the device, so this one cannot
    // open it.
    let boot = net::boot::boot_id_of(&data_dir)?.on_machine(facts.machine);
    std::fs::create_dir_all(&run_dir).map_err(DaemonError::file(&run_dir))?;
    let watchdog = Arc::new(Watchdog::resume(&run_dir, &boot));
    // Starting the log takes the lock that allows one daemon per data directory. Do this before anything else is
    // changed.
    let generation = log::generation_of(&data_dir)?.unwrap_or(facts.generation);
    let transport = PeerTransport::new(peers.clone(), facts.machine);
    let left_behind = transport.left_behind.subscribe();
    let log_identity = log_identity(&identity, generation);
    // The number of a machine is the index of the entry that admitted it. `recover` may have continued a shorter log.
    let joined_at = hafen_model::LogIndex(if generation == facts.generation { facts.machine } else { 0 });
    let log =
        RaftLog::start(log::Config { joined_at, ..log::Config::DEFAULT }, &data_dir, log_identity, transport).await?;
    let incarnation = clock::next_incarnation(&data_dir, boot.clone())?;
    tracing::info!(node = %facts.name, %incarnation, version = env!("CARGO_PKG_VERSION"), "starting");

    let listeners = addresses::listen(&facts)?;
    let bound = listeners.iter().filter_map(|listener| Some(listener.local_addr().ok()?.ip())).collect();
    let admitted = members::peers_of(&log.state(), &facts.name, &facts.moved);
    let known = if admitted.is_empty() { facts.peers.clone() } else { admitted };
    // Send heartbeats before the journal is settled, because settling may take longer than the others wait for a
    // heartbeat.
    let heartbeats = Arc::new(Heartbeats::start(
        &identity,
        HeartbeatConfig {
            incarnation: incarnation.clone(),
            links: facts.addresses.clone(),
            port: facts.port,
            interval: Detection::DEFAULT.heartbeat,
            stall_after: Detection::DEFAULT.suspect_after / 2,
            peers: known,
        },
    )?);

    let binary = std::env::current_exe().map_err(DaemonError::file("/proc/self/exe"))?;
    let socket = data_dir.join("hafen.sock");
    let agent_config =
        agent::Config { socket: socket.clone(), ..agent::Config::new(data_dir.clone(), run_dir, facts.name.clone()) };
    install_shims(&agent_config.shim_dir, &binary)?;
    let (deaths_in, deaths) = mpsc::channel(MAX_DEATHS);
    let runner = Runner::new(agent_config, deaths_in)?;
    for entry in runner.settle_journal().await {
        tracing::warn!(op = ?entry.op, fate = ?entry.fate, "an operation of an earlier daemon was settled");
    }
    let repo = Repo::open_or_init(&data_dir.join("repo.git"), &binary, &socket)?;
    private::mend(&data_dir)?;

    let end = CancellationToken::new();
    let (events_in, events) = mpsc::unbounded_channel();
    let outputs = Outputs::default();
    let performer = Performer {
        log: log.clone(),
        runner: runner.clone(),
        events: events_in.clone(),
        outputs: outputs.clone(),
        heartbeats: heartbeats.clone(),
        watchdog: watchdog.clone(),
    };
    let (insight_in, insight) = watch::channel(Insight::default());
    let backend = Arc::new(shared::Daemon::new(shared::Parts {
        facts: facts.clone(),
        boot: boot.clone(),
        identity: identity.clone(),
        log: log.clone(),
        peers: peers.clone(),
        heartbeats: heartbeats.clone(),
        runner: runner.clone(),
        repo: repo.clone(),
        outputs,
        insight,
        events: events_in.clone(),
        end: end.clone(),
    }));
    runner.host_guests_of(Arc::new(crate::serve::guests::ThisCluster::of(&backend)), identity.cluster_id.clone());
    let tls = net::tls::server_config(&identity)?;
    let router = routes::node_routes(backend.clone()).merge(backend::remote_routes(backend.clone()));
    let ends = end.clone();
    let mut serve = move |listener| {
        tokio::spawn(net::serve(listener, tls.clone(), router.clone(), ends.clone()));
    };
    listeners.into_iter().for_each(&mut serve);
    tokio::spawn(addresses::follow(backend.clone(), data_dir.clone(), bound, serve));
    backend::serve_socket(backend.clone(), &socket, end.clone()).await?;
    tokio::spawn(shared::keep_events(backend.clone()));
    tokio::spawn(crate::serve::history_file::keep(backend.clone(), data_dir.clone()));
    tokio::spawn(crate::serve::changes::count(backend.clone()));
    // Admit no node to the log before the recovery of this node is committed.
    let (to_follow, to_recover) = (log.clone(), backend.clone());
    let (me, peers_to_set) = ((facts.name.clone(), facts.moved.clone()), peers.clone());
    let (beats, ends) = (heartbeats.clone(), end.clone());
    let (dir, own_boot) = (data_dir.clone(), boot.clone());
    let statement = recover::pending_statement(&dir, log.identity().generation);
    if let Some(statement) = &statement {
        let _ = events_in.send(reconcile::Event::Recovering { generation: statement.generation });
    }
    tokio::spawn(async move {
        if let Some(statement) = statement {
            recover::commit_statement(&to_recover, &dir, statement, &own_boot, &beats).await;
        }
        members::follow(to_follow, me, peers_to_set, beats, ends).await;
    });
    tokio::spawn(recover::tell_when_left_behind(backend.clone(), left_behind));
    tokio::spawn(retired::tell_who_is_awaited(backend.clone()));
    tokio::spawn(retired::hear(backend.clone(), events_in.clone()));
    tokio::spawn(rounds::confirm(log.clone(), heartbeats.clone(), events_in.clone()));
    tokio::spawn(disk::watch(backend.clone(), data_dir.clone()));
    let (held, to_check) = watch::channel(None);
    tokio::spawn(sync::follow_target(backend.clone(), held));
    tokio::spawn(history::check_targets(backend.clone(), to_check));
    tokio::spawn(follow::follow_source(backend.clone()));
    tokio::spawn(end_by_signal(events_in.clone(), end.clone()));
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);

    let config = reconcile::Config {
        node: facts.name.clone(),
        incarnation,
        facts: JoinFacts {
            addresses: facts.addresses.clone(),
            port: facts.port,
            version: env!("CARGO_PKG_VERSION").into(),
            feature_level: FEATURE_LEVEL,
            recipient: recipient(),
        },
        cores: std::thread::available_parallelism().map_or(1, usize::from),
    };
    let inputs = Inputs { events, deaths, heartbeats: heartbeats.clone(), peers };
    let clean = tokio::select! {
        clean = event_loop::run(config, log.clone(), inputs, performer, insight_in, end.clone()) => clean,
        reason = retired::log_stops(backend.clone(), boot.clone(), events_in.clone()) => {
            end.cancel();
            return Err(reason.into());
        }
    };
    if let Err(reason) = retired::end(&backend, &boot).await {
        end.cancel();
        return Err(reason.into());
    }
    if clean {
        // The node has left and runs nothing, so its watchdog must not reset it.
        watchdog.disarm();
        crate::serve::guests::leave(&backend).await;
    }
    let left_behind = retired::is_left_behind(&backend);
    if clean && left_behind {
        retired::stay(&backend, &heartbeats).await;
    }
    end.cancel();
    // Let pending answers finish. Then remove the socket, so that no client connects to a dead daemon.
    tokio::time::sleep(LAST_WORDS).await;
    log.shutdown().await;
    let _ = std::fs::remove_file(&socket);
    if clean && backend.leaves_for_good() {
        let aside = setup::put_aside(&data_dir, clock::wall_ms())?;
        tracing::info!(folder = %aside.display(), "this node left for good; what it knew is kept there, and may be deleted");
    }
    tracing::info!(clean, "ended");
    // A node that was left behind did not leave on request. Its daemon must be started again, and then reports its
    // condition again.
    Ok(clean && !left_behind)
}

/// The folder for data that is not kept over a boot. A daemon with another data directory has its own folder.
fn run_dir(data_dir: &std::path::Path) -> PathBuf {
    let usual = data_dir == std::path::Path::new("/var/lib/hafen");
    if usual { "/run/hafen".into() } else { data_dir.join(private::RUN_DIR) }
}

/// The public key for which this node's secrets are encrypted. Nodes that need no secrets have no key.
fn recipient() -> Option<String> {
    use hafen_agent::secrets::{KeyError, Keys, key_file};
    match Keys::read(&key_file()) {
        Ok(keys) => keys.recipients().into_iter().next(),
        Err(KeyError::Missing { .. }) => None,
        Err(error) => {
            tracing::warn!(%error, "this node cannot open secrets");
            None
        }
    }
}

/// Ends the daemon after SIGTERM or SIGINT, and leaves all services running. To leave the cluster, use `hafen agent
/// --stop`.
async fn end_by_signal(events: mpsc::UnboundedSender<reconcile::Event>, end: CancellationToken) {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut term), Ok(mut int)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt())) else {
        return;
    };
    tokio::select! {
        _ = term.recv() => {}
        _ = int.recv() => {}
        () = end.cancelled() => return,
    }
    // The core announces the restart first, so that the cluster does not take it for a failure.
    if events.send(reconcile::Event::Restart).is_ok() {
        tokio::select! {
            () = tokio::time::sleep(RESTART) => {}
            _ = term.recv() => {}
            _ = int.recv() => {}
            () = end.cancelled() => {}
        }
    }
    end.cancel();
}
