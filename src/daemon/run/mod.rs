//! Starts the daemon, runs its event loop and background tasks, and shuts it down.
//!
//! The node sends neither heartbeats nor requests of the log before the first step of its event loop. So it cannot lead
//! without renewing leases, and a daemon that fails at every start is as silent as one that never starts. The other
//! nodes count that silence, so nothing before the event loop may wait for a service, or need room on the disk.

mod clients;
pub(crate) mod deleted_libraries;
pub(crate) mod disk;
pub(crate) mod effects;
pub(crate) mod event_loop;
mod fenced_state_file;
pub(crate) mod fencing;
mod grants_file;
mod guests;
mod jobs;
mod latency;
pub(crate) mod lease_rounds;
mod outage_file;
pub(crate) mod pacemaker;
pub(crate) mod pair;
pub(crate) mod port_probes;
pub(crate) mod proxy_reports;
pub(crate) mod secret_files;
mod signals;
pub(crate) mod transport;
mod verification;

use crate::deploy::{history, recheck, source_poller, sync};
use crate::membership::setup::{LocalNodeConfig, log_identity};
use crate::membership::{addresses, keys, members, recover, retired, setup};
use crate::runtimes::RequestRuntime;
use crate::serve::guests::{DaemonClusterHandle, take_down_disk_replicas};
use crate::serve::outputs::AgentOutputs;
use crate::serve::upgrade::RunningProgram;
use crate::serve::{certificates, changes, history_file, routes, sockets};
use crate::shared::{self, Daemon, DaemonParts};
use crate::tasks::Tasks;
use crate::{DaemonError, DaemonExit, RunOptions};
use crate::{notify, permissions};
use effects::EffectExecutor;
use event_loop::{EventLoopInputs, LoopExit, ReconcilerStatus};
use hafen_agent::{self as agent, AgentRunner, Watchdog, install_shims};
use hafen_log::{self as log, RaftLog};
use hafen_model::{FailureDetection, Incarnation, LogIndex};
use hafen_net::shared_disk::SharedDisk;
use hafen_net::{self as net, HeartbeatConfig, HeartbeatService, NodeIdentity, PeerClients, clock};
use hafen_reconcile as reconcile;
use hafen_source::Repo;
use hafen_state::port::Log;
use hafen_state::{FEATURE_LEVEL, NodeJoinInfo};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use transport::{PeerTransport, RecoveryExclusionNotice};

/// How many notifications about exited service processes may be queued for the event loop. The sender waits while the
/// queue is full.
const MAX_QUEUED_PROCESS_EXITS: usize = 256;
/// How long open requests and tasks may continue when the daemon shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);

/// Runs until the node has left, a signal ends the daemon, or it cannot go on.
pub(super) async fn run(options: &RunOptions) -> Result<DaemonExit, DaemonError> {
    let stop_signal = signals::listen_for_stop();
    let data_dir = options.data_dir.clone();
    let run_dir = run_dir(&data_dir);
    let identity = NodeIdentity::load(&data_dir)?;
    let node_config = addresses::adopt_pending_addresses(&data_dir, LocalNodeConfig::load(&data_dir)?)?;
    let peers = PeerClients::new(&identity, node_config.addresses.clone())?;
    peers.set_peers(node_config.peers.clone())?;
    // Take over the watchdog from the previous daemon first, because opening the log may take longer than the
    // watchdog's timeout. This daemon may pet it for as long as the previous one was allowed to. If the previous daemon
    // still runs, it holds the device, so this daemon cannot open it.
    let boot = net::boot::effective_boot_id(&data_dir)?.with_machine_number(node_config.machine);
    std::fs::create_dir_all(&run_dir).map_err(DaemonError::file(&run_dir))?;
    let watchdog = Arc::new(Watchdog::resume(&run_dir, &boot));
    let send_deadline = net::SendDeadline::passed();
    // Starting the log takes the lock that allows one daemon per data directory. Do this before anything else is
    // changed.
    let transport = PeerTransport::new(peers.clone(), node_config.machine, send_deadline.clone());
    let exclusion_notice = transport.exclusion_notice.clone();
    let log = start_log(&data_dir, &identity, &node_config, transport).await?;
    let incarnation = clock::next_incarnation(&data_dir, boot.clone())?;
    let tasks = Tasks::default();
    let outage_times = outage_file::open(&tasks, &run_dir, &incarnation);
    let grants_file = grants_file::GrantsFile::new(&run_dir, &incarnation);
    let state_before_fencing = fenced_state_file::open(&tasks, &run_dir, &incarnation.boot);
    tracing::info!(node = %node_config.name, %incarnation, version = options.version, "starting");

    let listeners = addresses::listen(&node_config)?;
    let heartbeats =
        Arc::new(start_heartbeats(&identity, &node_config, &log, incarnation.clone(), send_deadline.clone())?);

    let executable_path = std::env::current_exe().map_err(DaemonError::file("/proc/self/exe"))?;
    let socket = data_dir.join("hafen.sock");
    let mut agent_config = agent::RunnerConfig {
        socket: socket.clone(),
        ..agent::RunnerConfig::new(data_dir.clone(), run_dir, node_config.name.clone())
    };
    install_shims(&agent_config.shim_dir, &executable_path)?;
    match hafen_playground::root_of_this_node() {
        Some(root) => {
            agent_config.file_root = root;
            // This is a plain directory, so even root creates no cgroups.
            agent_config.cgroup_dir = Some(agent_config.run_dir.join("cgroups"));
        }
        None => crate::databases::install_programs(),
    }
    let (exit_sender, process_exits) = mpsc::channel(MAX_QUEUED_PROCESS_EXITS);
    let runner = AgentRunner::new(agent_config, exit_sender)?;
    tasks.spawn_vital("interrupted operations", runner.clean_up_interrupted_operations());
    let repo = Repo::open_or_init(&data_dir.join(crate::REPOSITORY_DIR), &executable_path, &socket)?;
    permissions::restrict_permissions(&data_dir)?;
    if let Err(error) = permissions::let_group_push(&repo) {
        tracing::warn!(%error, "members of the group hafen may be unable to push");
    }

    let shutdown = tasks.shutdown.clone();
    let (event_sender, events) = mpsc::unbounded_channel();
    let agent_outputs = AgentOutputs::default();
    let (log_requests, log_request_receiver) = mpsc::unbounded_channel();
    // An error halts the log, which ends the daemon with that error.
    tasks.spawn_vital("tie-breaker", pair::serve_log_requests(log.clone(), log_request_receiver, event_sender.clone()));
    let primary_files = Arc::new(crate::databases::PrimaryFiles::new(node_config.name.clone(), incarnation.clone()));
    let executor = EffectExecutor {
        tasks: tasks.clone(),
        log: log.clone(),
        log_requests,
        shared_disk: Arc::new(Mutex::new(SharedDisk::new(&identity))),
        runner: runner.clone(),
        events: event_sender.clone(),
        agent_outputs: agent_outputs.clone(),
        heartbeats: heartbeats.clone(),
        grants_file,
        primary_files: primary_files.clone(),
        watchdog: watchdog.clone(),
    };
    let (reconciler_status_sender, reconciler_status) = watch::channel(ReconcilerStatus::default());
    let daemon = Arc::new(Daemon::new(DaemonParts {
        node_config,
        boot,
        program: RunningProgram::new(executable_path),
        certificates: Arc::new(net::ServerCertificates::new(&identity)?),
        identity,
        log: log.clone(),
        peers: peers.clone(),
        heartbeats: heartbeats.clone(),
        runner: runner.clone(),
        primary_files,
        repo,
        agent_outputs,
        reconciler_status,
        events: event_sender.clone(),
        tasks,
        viewer_runtime: RequestRuntime::start("viewers", 1).map_err(DaemonError::Threads)?,
        operator_runtime: RequestRuntime::start("operators", 2).map_err(DaemonError::Threads)?,
    }));
    runner.set_cluster_view(Arc::new(DaemonClusterHandle::new(&daemon)), daemon.parts.identity.cluster_id.clone());

    serve_network(&daemon, &data_dir, listeners)?;
    sockets::serve_sockets(&daemon, &data_dir)?;
    spawn_background_tasks(&daemon, &data_dir, exclusion_notice);
    daemon.parts.tasks.spawn("signals", signals::shut_down_on_signal(daemon.clone(), stop_signal));
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);

    let config = reconciler_config(daemon.node_config(), incarnation, &options.version);
    let inputs = EventLoopInputs {
        events,
        process_exits,
        heartbeats,
        peers,
        outage_times,
        state_before_fencing,
        send_deadline: send_deadline.clone(),
    };
    let loop_exit = tokio::select! {
        loop_exit = event_loop::run(config, log, inputs, executor, reconciler_status_sender, shutdown.clone()) => loop_exit,
        reason = retired::wait_for_log_halt(daemon.clone(), daemon.parts.boot.clone(), event_sender) => {
            shutdown.cancel();
            return Err(reason.into());
        }
    };
    send_deadline.set(None);
    shut_down(&daemon, loop_exit, &watchdog, &data_dir, &socket).await
}

async fn start_log(
    data_dir: &Path,
    identity: &NodeIdentity,
    node_config: &LocalNodeConfig,
    transport: PeerTransport,
) -> Result<RaftLog<PeerTransport>, DaemonError> {
    let generation = log::read_recovery_generation(data_dir)?.unwrap_or(node_config.generation);
    // The machine number is the index of the log entry that admitted this machine. After `hafen recover` the log may be
    // shorter and lack that entry. So use the index only if no recovery has happened since, that is, if the log's
    // generation is unchanged.
    let admission_index = LogIndex(if generation == node_config.generation { node_config.machine } else { 0 });
    let config = log::LogConfig { joined_at: admission_index, ..log::LogConfig::DEFAULT };
    Ok(RaftLog::start(config, data_dir, log_identity(identity, generation), transport).await?)
}

/// Starts sending heartbeats to the members that the log lists. If the log lists none yet, uses the peers from
/// `node.json`.
fn start_heartbeats(
    identity: &NodeIdentity,
    node_config: &LocalNodeConfig,
    log: &RaftLog<PeerTransport>,
    incarnation: Incarnation,
    send_deadline: net::SendDeadline,
) -> Result<HeartbeatService, DaemonError> {
    let admitted_peers = members::peer_addresses(&log.state(), &node_config.name, &node_config.renumbered);
    let config = HeartbeatConfig {
        incarnation,
        links: node_config.addresses.clone(),
        port: node_config.port,
        interval: FailureDetection::DEFAULT.heartbeat,
        thread_stall_threshold: FailureDetection::DEFAULT.suspect_after / 2,
        peers: if admitted_peers.is_empty() { node_config.peers.clone() } else { admitted_peers },
        send_deadline,
    };
    Ok(HeartbeatService::start(identity, config)?)
}

/// Serves the cluster's port on these listeners, and on every address that git names later.
fn serve_network(daemon: &Arc<Daemon>, data_dir: &Path, listeners: Vec<TcpListener>) -> Result<(), DaemonError> {
    let bound_addresses = listeners.iter().filter_map(|listener| Some(listener.local_addr().ok()?.ip())).collect();
    certificates::load_address_certificate(daemon, data_dir);
    daemon
        .parts
        .tasks
        .spawn("certificates", certificates::keep_certificates_current(daemon.clone(), data_dir.to_owned()));
    let tls_config = net::tls::server_config_with(&daemon.parts.identity, daemon.parts.certificates.clone())?;
    let router = routes::node_routes(daemon.clone()).merge(crate::serve::viewer::remote_routes(daemon.clone()));
    let tasks = daemon.parts.tasks.clone();
    let serve_listener = move |listener| {
        tasks.spawn_vital("listener", net::serve(listener, tls_config.clone(), router.clone(), tasks.shutdown.clone()));
    };
    for listener in listeners {
        serve_listener(listener);
    }
    daemon.parts.tasks.spawn(
        "addresses",
        addresses::listen_on_new_addresses(daemon.clone(), data_dir.to_owned(), bound_addresses, serve_listener),
    );
    Ok(())
}

/// Starts the background tasks, which run alongside the event loop until the daemon ends.
fn spawn_background_tasks(
    daemon: &Arc<Daemon>,
    data_dir: &Path,
    exclusion_notices: watch::Sender<Option<RecoveryExclusionNotice>>,
) {
    let DaemonParts { log, heartbeats, events, tasks, .. } = &daemon.parts;
    tasks.spawn("events", shared::collect_events(daemon.clone()));
    tasks.spawn("history file", history_file::record_history(daemon.clone(), data_dir.to_owned()));
    tasks.spawn("status cache", changes::invalidate_status_on_change(daemon.clone()));
    tasks.spawn("notifications", notify::send_notifications(daemon.clone()));
    tasks.spawn("keys", keys::follow_log(daemon.clone(), data_dir.to_owned()));
    tasks.spawn("keys of peers", keys::catch_up_without_leader(daemon.clone(), data_dir.to_owned()));

    // The reconciler must know of an uncommitted `hafen recover` before its first step.
    let recovery_request = recover::read_pending_recovery(data_dir, log.identity().generation);
    if let Some(recovery_request) = &recovery_request {
        let _ = events.send(reconcile::NodeEvent::Recovering { generation: recovery_request.generation });
    }
    tasks.spawn("members", manage_raft_members(daemon.clone(), data_dir.to_owned(), recovery_request));
    tasks.spawn("exclusion", recover::report_exclusion_by_recovery(daemon.clone(), exclusion_notices));
    tasks.spawn("awaited nodes", retired::show_nodes_awaited_at_startup(daemon.clone()));
    tasks.spawn("disk rollbacks", retired::forward_disk_rollback_reports(daemon.clone(), events.clone()));
    tasks.spawn_vital(
        "leases",
        lease_rounds::confirm_leadership_periodically(log.clone(), heartbeats.clone(), events.clone()),
    );
    tasks.spawn("port probes", port_probes::probe_ports_periodically(daemon.clone()));
    tasks.spawn("balancers", proxy_reports::collect_periodically(daemon.clone()));
    tasks.spawn("verification", verification::watch_instances(daemon.clone()));
    tasks.spawn("secret files", secret_files::compare_periodically(daemon.clone()));
    tasks.spawn("check of the target", recheck::follow_target(daemon.clone()));
    tasks.spawn("pacemaker", pacemaker::watch(daemon.clone()));
    tasks.spawn("deleted libraries", deleted_libraries::collect_periodically(daemon.clone()));
    tasks.spawn("guests", guests::look_after_guests(daemon.clone()));
    tasks.spawn("latencies", latency::watch_latencies(daemon.clone()));
    tasks.spawn("links", clients::links::watch_links(daemon.clone()));
    tasks.spawn("announcements", clients::addresses::announce(daemon.clone()));
    tasks.spawn("address conflicts", clients::addresses::watch_conflicts(daemon.clone()));
    tasks.spawn("databases", crate::databases::follow_claims(daemon.clone()));
    tasks.spawn("jobs", jobs::follow_claims(daemon.clone()));
    tasks.spawn("external checks", clients::external_checks::follow_target(daemon.clone()));
    tasks.spawn("free space of databases", disk::watch_databases(daemon.clone()));
    tasks.spawn("free space", disk::watch_free_space(daemon.clone(), data_dir.to_owned()));

    let (local_revision_sender, local_revision) = watch::channel(None);
    tasks.spawn("git sync", sync::sync_local_repo(daemon.clone(), local_revision_sender));
    tasks.spawn("git gc", sync::collect_garbage(daemon.clone(), local_revision.clone()));
    tasks.spawn("git history", history::inspect_new_targets(daemon.clone(), local_revision));
    // A fetched commit is checked like a push.
    let _runtime = daemon.parts.operator_runtime.handle().enter();
    tasks.spawn("git source", source_poller::poll_git_source_forever(daemon.clone()));
}

/// Keeps the members of the Raft log up to date. If a `hafen recover` is not committed yet, commits it first.
async fn manage_raft_members(daemon: Arc<Daemon>, data_dir: PathBuf, recovery: Option<recover::RecoveryRequest>) {
    if let Some(recovery_request) = recovery {
        recover::commit_recovery_request(&daemon, &data_dir, recovery_request).await;
    }
    members::reconcile_members(&daemon).await;
}

fn reconciler_config(
    node_config: &LocalNodeConfig,
    incarnation: Incarnation,
    version: &str,
) -> reconcile::ReconcilerConfig {
    reconcile::ReconcilerConfig {
        node: node_config.name.clone(),
        incarnation,
        facts: NodeJoinInfo {
            addresses: node_config.addresses.clone(),
            port: node_config.port,
            version: version.to_owned(),
            feature_level: FEATURE_LEVEL,
            recipient: secrets_public_key(),
        },
        cores: std::thread::available_parallelism().map_or(1, usize::from),
    }
}

/// Shuts the daemon down after its event loop has ended.
async fn shut_down(
    daemon: &Arc<Daemon>,
    loop_exit: LoopExit,
    watchdog: &Watchdog,
    data_dir: &Path,
    socket: &Path,
) -> Result<DaemonExit, DaemonError> {
    if let Err(reason) = retired::fail_if_disk_rolled_back(daemon, &daemon.parts.boot).await {
        daemon.shutdown_token().cancel();
        return Err(reason.into());
    }
    let are_services_stopped = loop_exit == LoopExit::ServicesStopped;
    if are_services_stopped {
        // The node has left and runs nothing, so its watchdog must not reset it.
        watchdog.disarm();
        take_down_disk_replicas(daemon).await;
    }
    let needs_operator = retired::is_excluded_by_recovery(daemon) || retired::are_both_alone(daemon);
    if are_services_stopped && needs_operator {
        retired::serve_status_only(daemon, &daemon.parts.heartbeats).await;
    }
    if are_services_stopped && daemon.is_leaving_permanently() {
        members::remove_self_if_never_listed(daemon).await;
    }
    daemon.shutdown_token().cancel();
    // Give open requests time to finish. Then remove the socket, so that no client connects to a dead daemon.
    tokio::time::sleep(SHUTDOWN_GRACE).await;
    watchdog.feed_after_exit();
    daemon.log().shutdown().await;
    let _ = std::fs::remove_file(socket);
    if are_services_stopped && daemon.is_leaving_permanently() {
        let archive_dir = setup::archive_data_dir(data_dir, clock::wall_ms())?;
        tracing::info!(
            directory = %archive_dir.display(),
            "this node has left the cluster; its archived data can be deleted"
        );
    }
    tracing::info!(clean = are_services_stopped, "ended");
    // A node that `hafen recover` has excluded did not leave on request. Report `Terminated`, so that its daemon is
    // started again and keeps showing the exclusion in `hafen status`.
    Ok(if are_services_stopped && !needs_operator { DaemonExit::Left } else { DaemonExit::Terminated })
}

/// The directory for runtime data. It is `/run/hafen` by default, and a subdirectory of the data directory if that is
/// not the default one.
fn run_dir(data_dir: &Path) -> PathBuf {
    let is_default_data_dir = data_dir == Path::new(crate::DEFAULT_DATA_DIR);
    if is_default_data_dir { "/run/hafen".into() } else { data_dir.join(permissions::RUN_DIR) }
}

/// The public key for which this node's secrets are encrypted. Nodes that need no secrets have no key.
fn secrets_public_key() -> Option<String> {
    use hafen_agent::secrets::{AgeKeys, KeyError, key_file};
    match AgeKeys::read(&key_file()) {
        Ok(keys) => keys.recipients().into_iter().next(),
        Err(KeyError::Missing { .. }) => None,
        Err(error) => {
            tracing::warn!(%error, "this node cannot decrypt secrets");
            None
        }
    }
}
