//! The HTTP routes that other nodes call, for example for Raft and git objects. Only members of the cluster may use
//! them.

use super::{consoles, guests, logs, outputs, rekey, upgrade};
use crate::compat;
use crate::deploy::git::{GitError, run_git};
use crate::deploy::{node_checks, source_poller};
use crate::membership::keys;
use crate::notify::test_message;
use crate::peer::{self, HasRoute, PeerCall};
use crate::run::{deleted_libraries, proxy_reports, secret_files};
use crate::shared::Daemon;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use hafen_api::transport::backend::GuestConsoleKind;
use hafen_log::{RaftRequestError, RpcKind};
use hafen_model::{NodeId, Revision};
use hafen_net::{NodeCertificate, PeerCert};
use hafen_source::{MAX_PACK_PART_BYTES, PackDownloadProgress, SourceError};
use hafen_state::port::Log;
use serde::Deserialize;
use std::sync::Arc;

/// The size limit for the leader's status message about `source.url`.
const MAX_SOURCE_PROBLEM_BYTES: usize = 64 * 1024;

/// Only this implements [`HasRoute`], so a call that no node would answer does not compile.
macro_rules! peer_calls {
    ($($call:ty,)*) => {
        $(impl HasRoute for $call {})*

        fn peer_call_routes() -> Router<Arc<Daemon>> {
            Router::new()$(.route(<$call>::PATH, peer::route::<$call>()))*
        }
    };
}

peer_calls![
    node_checks::addresses::ProbeAddresses,
    node_checks::certificates::ReadCertificates,
    node_checks::files::CheckFileSets,
    node_checks::health::TryHealthChecks,
    node_checks::selinux::IsDrbdConfined,
    node_checks::volumes::InspectStorage,
    crate::membership::distribution::ReadDistribution,
    node_checks::units::CheckUnits,
    source_poller::RecordRefusedCommit,
    deleted_libraries::ReportDeletedLibraries,
    crate::run::pacemaker::ListPacemakerServices,
    super::device_checks::CheckDevices,
    guests::QueryGuest,
    logs::ReadJournal,
    outputs::ReadAgentOutput,
    proxy_reports::ReportProxies,
    rekey::Rekey,
    secret_files::InspectSecretFiles,
    test_message::SendTestMessages,
    upgrade::ReportProgram,
    upgrade::RestartDaemon,
];

pub(crate) fn node_routes(daemon: Arc<Daemon>) -> Router {
    let raft_routes = Router::new()
        .route("/node/raft/{kind}", post(handle_raft_rpc))
        .layer(middleware::from_fn_with_state(daemon.clone(), require_member))
        // This runs first, so that a replaced machine learns why its key is refused.
        .layer(middleware::from_fn_with_state(daemon.clone(), refuse_replaced_machine));
    peer_call_routes()
        .route(keys::KEYRING_ROUTE, get(serve_keyring))
        .route(hafen_net::probe::PROBE_ROUTE, get(StatusCode::NO_CONTENT))
        .route(
            "/node/git/pack",
            get(serve_pack).post(receive_pack.layer(DefaultBodyLimit::max(hafen_source::MAX_PACK_BYTES as usize))),
        )
        .route(consoles::OPEN_CONSOLE_ROUTE, post(open_console))
        .route(consoles::CONSOLE_INPUT_ROUTE, post(receive_console_input))
        .route(source_poller::FETCH_REQUEST_ROUTE, post(receive_fetch_request))
        .route(
            source_poller::SOURCE_PROBLEM_ROUTE,
            post(receive_source_problem.layer(DefaultBodyLimit::max(MAX_SOURCE_PROBLEM_BYTES))),
        )
        // Check the client certificate before any request body is read, so that unauthenticated clients cannot exhaust
        // the memory.
        .layer(middleware::from_fn_with_state(daemon.clone(), require_member))
        .merge(raft_routes)
        .with_state(daemon)
}

async fn require_member(State(daemon): State<Arc<Daemon>>, request: Request, next: Next) -> Response {
    let refusal = match request.extensions().get::<PeerCert>() {
        Some(PeerCert(Some(certificate))) if daemon.keys.is_member(certificate, &daemon.log().state()) => {
            return next.run(request).await;
        }
        // The certificate belongs to this cluster, but its node is not a member any more.
        Some(PeerCert(Some(_))) if daemon.log().identity().generation > 0 => {
            return excluded_by_recovery_response(daemon.log().identity().generation);
        }
        Some(PeerCert(Some(_))) => {
            "only cluster members may make this request, and the certificate does not belong to a current member"
        }
        Some(PeerCert(None)) | None => "only cluster members may make this request, and no client certificate was sent",
    };
    (StatusCode::FORBIDDEN, refusal).into_response()
}

async fn serve_keyring(State(daemon): State<Arc<Daemon>>) -> Response {
    axum::Json(daemon.keys.keyring()).into_response()
}

#[derive(Deserialize)]
struct RaftRpcQuery {
    /// Distinguishes the sending machine from earlier machines with the same node name. Machines that joined with an
    /// earlier release omit it.
    #[serde(default, rename = "machine")]
    machine_number: u64,
}

async fn refuse_replaced_machine(
    State(daemon): State<Arc<Daemon>>,
    Query(query): Query<RaftRpcQuery>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(PeerCert(Some(certificate))) = request.extensions().get::<PeerCert>()
        && let Some(node) = sender_name_if_replaced(&daemon.log().state(), certificate, query.machine_number)
    {
        return (StatusCode::GONE, compat::machine_replaced_body(&node)).into_response();
    }
    next.run(request).await
}

async fn handle_raft_rpc(State(daemon): State<Arc<Daemon>>, Path(kind): Path<String>, request: Request) -> Response {
    let generation = daemon.log().identity().generation;
    let Some(kind) = RpcKind::ALL.into_iter().find(|candidate| candidate.as_str() == kind) else {
        return (StatusCode::NOT_FOUND, "no such request").into_response();
    };
    // Limit the body by the kind of request: a vote is much smaller than a snapshot.
    let body = match axum::body::to_bytes(request.into_body(), kind.max_bytes()).await {
        Ok(body) => body,
        Err(error) => return (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).into_response(),
    };
    match daemon.log().handle(kind, body).await {
        Ok(response) => response.into_response(),
        // The sender belongs to this cluster, but its log has another generation. The generation counts `hafen recover`
        // runs, so one of the two nodes has missed a recovery and is excluded.
        Err(RaftRequestError::ForeignCluster) if generation > 0 => excluded_by_recovery_response(generation),
        Err(error @ RaftRequestError::BothAlone) => (StatusCode::CONFLICT, error.to_string()).into_response(),
        Err(RaftRequestError::LeftBehind { generation }) => {
            (StatusCode::SERVICE_UNAVAILABLE, compat::short_excluded_by_recovery_body(generation)).into_response()
        }
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    }
}

/// Returns the sender's node name if the sender was replaced, that is, a newer machine has joined under that name.
/// Returns `None` otherwise, also if this node has not applied the new machine's join yet.
fn sender_name_if_replaced(
    state: &hafen_state::State,
    certificate: &NodeCertificate,
    machine_number: u64,
) -> Option<NodeId> {
    let (name, _) = state.nodes.iter().find(|(name, node)| {
        state.admitted.contains_key(*name)
            && node.incarnation.boot.machine_number() > machine_number
            && certificate.belongs_to(name)
    })?;
    Some(name.clone())
}

/// The response to a node that `hafen recover` has excluded. The node still has a valid certificate, but its log
/// belongs to an earlier generation.
fn excluded_by_recovery_response(generation: u64) -> Response {
    (StatusCode::GONE, compat::excluded_by_recovery_body(generation)).into_response()
}

#[derive(Deserialize)]
struct PackQuery {
    revision: Revision,
    /// Comma-separated revisions that the other node already has.
    #[serde(default, rename = "have")]
    known_revisions: String,
    /// The id of a packfile whose download the other node wants to resume.
    #[serde(default, rename = "pack")]
    pack_id: String,
    /// The byte offset at which to resume the download. Release 0.1 omits it, and accepts only whole packfiles.
    #[serde(rename = "from")]
    resume_offset: Option<u64>,
}

async fn serve_pack(State(daemon): State<Arc<Daemon>>, Query(query): Query<PackQuery>) -> Response {
    let known_revisions: Vec<Revision> =
        query.known_revisions.split(',').filter(|text| !text.is_empty()).map(Revision::from).collect();
    let pack = run_git(daemon.repo(), move |repo| match query.resume_offset {
        Some(bytes) => repo.build_pack_part_response(
            &query.revision,
            &known_revisions,
            &PackDownloadProgress { pack: query.pack_id, bytes },
            MAX_PACK_PART_BYTES,
        ),
        None => repo.pack(&query.revision, &known_revisions),
    });
    match pack.await {
        Ok(bytes) => bytes.into_response(),
        Err(error) => git_error_response(error),
    }
}

async fn receive_pack(State(daemon): State<Arc<Daemon>>, Query(query): Query<PackQuery>, body: Bytes) -> Response {
    match run_git(daemon.repo(), move |repo| repo.install_pack(&body, &query.revision)).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => git_error_response(error),
    }
}

/// Handles another node's notification that the repository at `source.url` has changed. A node that is not the leader
/// ignores it, so that notifications are not forwarded in a loop.
async fn receive_fetch_request(State(daemon): State<Arc<Daemon>>) -> Response {
    if daemon.log().leadership().is_self {
        daemon.request_fetch();
    }
    StatusCode::NO_CONTENT.into_response()
}

/// Sets or clears the status message about a problem with `source.url`, as the leader requests.
async fn receive_source_problem(State(daemon): State<Arc<Daemon>>, body: Bytes) -> Response {
    let Ok(status_message) = serde_json::from_slice::<Option<String>>(&body) else {
        return (StatusCode::BAD_REQUEST, "invalid status message").into_response();
    };
    source_poller::set_source_problem(&daemon, status_message.as_deref());
    StatusCode::NO_CONTENT.into_response()
}

async fn open_console(State(daemon): State<Arc<Daemon>>, Path((guest, is_screen)): Path<(String, bool)>) -> Response {
    let opened_console =
        consoles::open_local_console(&daemon, &guest.into(), GuestConsoleKind::from_screen_flag(is_screen)).await;
    opened_console.map_err(|error| (StatusCode::CONFLICT, error.message)).into_response()
}

async fn receive_console_input(State(daemon): State<Arc<Daemon>>, Path(id): Path<String>, keys: Bytes) -> Response {
    consoles::send_keys(&daemon, &id, keys).await.map_err(|error| (StatusCode::CONFLICT, error.message)).into_response()
}

fn git_error_response(error: GitError) -> Response {
    let error = match error {
        GitError::Source(error) => error,
        GitError::Aborted(error) => return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    };
    let status_code = match error {
        SourceError::NotFound { .. } => StatusCode::NOT_FOUND,
        SourceError::DiskFull { .. } => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::UNPROCESSABLE_ENTITY,
    };
    (status_code, error.to_string()).into_response()
}
