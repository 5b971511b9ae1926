//! The backend behind the routes in these tests.

use super::*;
use async_trait::async_trait;

/// A simulated daemon that answers with fixed values and remembers the proposed commands.
pub struct FakeBackend {
    pub state: State,
    pub events: EventStore,
    pub proposed_commands: Mutex<Vec<Command>>,
    /// If set, every proposed command is refused with this.
    pub refusal: Option<Refusal>,
    /// How often a webhook has asked the daemon to fetch the git source.
    pub fetch_request_count: AtomicU64,
    pub is_single_use_token_spent: AtomicBool,
    pub contacts: hafen_net::HeartbeatContacts,
    pub webhooks: crate::Webhooks,
    pub cache: ApiCache,
    pub webhook_secret: Result<Option<Vec<u8>>, SecretFileError>,
}

impl FakeBackend {
    pub fn new(state: State) -> Self {
        Self {
            state,
            events: EventStore::default(),
            proposed_commands: Mutex::default(),
            refusal: None,
            fetch_request_count: Default::default(),
            is_single_use_token_spent: Default::default(),
            contacts: contacts_of_n1(&[]),
            webhooks: Default::default(),
            cache: Default::default(),
            webhook_secret: Ok(None),
        }
    }
}

fn unsupported<T>() -> Result<T, ApiError> {
    Err(ApiError::new(ErrorCode::Internal, "not in this test"))
}

impl Backend for FakeBackend {
    fn operator(&self) -> Result<&dyn OperatorBackend, ApiError> {
        Ok(self)
    }
}

impl OperatorBackend for FakeBackend {}

#[async_trait]
impl ClusterBackend for FakeBackend {
    fn node(&self) -> NodeId {
        "n1".into()
    }
    fn state(&self) -> Arc<State> {
        Arc::new(self.state.clone())
    }
    fn leadership(&self) -> Leadership {
        Leadership { leader: Some("n1".into()), is_self: true, ..Leadership::default() }
    }
    fn contacts(&self) -> hafen_net::HeartbeatContacts {
        self.contacts.clone()
    }
    fn wall_ms(&self) -> u64 {
        1000
    }
    fn log_clock_ms(&self) -> u64 {
        1000
    }
    fn cache(&self) -> &ApiCache {
        &self.cache
    }
    fn events(&self) -> &EventStore {
        &self.events
    }
    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let answers = commands.iter().map(|_| self.refusal.clone().map_or(Ok(()), Err)).collect();
        self.proposed_commands.lock().unwrap().extend(commands);
        Ok(Applied { index: LogIndex(7), answers })
    }
}

impl StatusBackend for FakeBackend {
    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView> {
        BTreeMap::new()
    }
    fn local_facts(&self) -> crate::LocalFacts {
        crate::LocalFacts::default()
    }

    fn signature(&self, _revision: &Revision) -> Option<SignatureView> {
        None
    }
}

#[async_trait]
impl InspectBackend for FakeBackend {
    async fn why(&self, resource: ResourceId, why_not_node: Option<NodeId>) -> Result<WhyView, ApiError> {
        let resource = format!("{resource} not on {}", why_not_node.map(|node| node.to_string()).unwrap_or_default());
        Ok(WhyView {
            balancers: Vec::new(),
            api_version: Default::default(),
            kind: Default::default(),
            resource,
            problems: vec![],
            lacks_primary: false,
            instances: vec![],
            otherwise: vec![],
            otherwise_cut_short: false,
            commits: vec![],
        })
    }
    async fn why_event(&self, _index: LogIndex) -> Result<EventWhyView, ApiError> {
        unsupported()
    }
    async fn blame_lines(&self, _: std::collections::BTreeSet<String>) -> Vec<crate::types::LineCommit> {
        Vec::new()
    }
    async fn check(&self, request: CheckRequest, _: Access) -> Result<CheckView, ApiError> {
        let warnings = request.files.into_iter().map(|file| file.path).collect();
        Ok(CheckView { plan: Some(PlanView { warnings, ..PlanView::default() }), ..CheckView::default() })
    }
    async fn history(&self, _limit: usize) -> Result<HistoryView, ApiError> {
        unsupported()
    }
}

#[async_trait]
impl OperateBackend for FakeBackend {
    async fn continue_alone(&self, _by: String, _reason: String) -> Result<(), ApiError> {
        Ok(())
    }
    async fn predict(&self, _commands: Vec<Command>) -> Result<PlanView, ApiError> {
        Ok(PlanView::default())
    }
    async fn fence(&self, _request: FenceRequest, _caller: Caller) -> Result<FenceView, ApiError> {
        unsupported()
    }
    async fn test_notifications(&self) -> Result<NotifyTestView, ApiError> {
        unsupported()
    }
    async fn fence_check(&self, _request: FenceCheckRequest) -> Result<FenceCheckView, ApiError> {
        unsupported()
    }
    async fn output(&self, _instance: InstanceId, _: Option<NodeId>) -> Result<OutputView, ApiError> {
        unsupported()
    }
    async fn logs(&self, _: InstanceId, _: Option<NodeId>, _: u16) -> Result<LogsView, ApiError> {
        unsupported()
    }
    async fn export(&self) -> Result<Vec<u8>, ApiError> {
        Ok(vec![0, 255])
    }
}

#[async_trait]
impl DeployBackend for FakeBackend {
    async fn diff(&self, _request: CheckRequest) -> Result<DiffView, ApiError> {
        unsupported()
    }
    async fn undoable_commits(&self) -> Result<HistoryView, ApiError> {
        unsupported()
    }
    async fn check_push(&self, _request: PushRequest) -> Result<CheckView, ApiError> {
        unsupported()
    }
    async fn push(&self, _request: PushRequest, _caller: Caller) -> Result<PushView, ApiError> {
        unsupported()
    }
    async fn read_file(&self, _: hafen_model::Revision, _: String) -> Result<crate::types::TextView, ApiError> {
        unsupported()
    }
    async fn edit(&self, _: crate::types::EditRequest, _: Caller) -> Result<EditOutcome, ApiError> {
        unsupported()
    }
    async fn revert(&self, _: crate::types::RevertRequest, _: Caller) -> Result<EditOutcome, ApiError> {
        unsupported()
    }
}

#[async_trait]
impl AuthBackend for FakeBackend {
    async fn authenticate_bearer(&self, token: &str) -> Result<Caller, AuthError> {
        let access = match token {
            "viewer" => Access::Viewer,
            "operator" => Access::Operator,
            // This token is valid only for its first check.
            "single-use" if !self.is_single_use_token_spent.swap(true, Ordering::SeqCst) => Access::Viewer,
            _ => return Err(hafen_net::TokenError::Unknown.into()),
        };
        Ok(Caller { name: token.to_owned(), access })
    }
    async fn join(&self, request: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        Ok(request)
    }
    fn ca_certificate(&self) -> String {
        String::new()
    }
    fn address_and_fingerprint(&self) -> Result<(std::net::SocketAddr, hafen_model::Digest), ApiError> {
        unsupported()
    }
}

#[async_trait]
impl WebhookBackend for FakeBackend {
    fn notify_git_source_changed(&self) {
        self.fetch_request_count.fetch_add(1, Ordering::SeqCst);
    }
    fn webhooks(&self) -> &crate::Webhooks {
        &self.webhooks
    }
    async fn webhook_secret(&self) -> Result<Option<Vec<u8>>, SecretFileError> {
        self.webhook_secret.clone()
    }
}

#[async_trait]
impl GuestBackend for FakeBackend {
    async fn open_console(
        &self,
        _: ResourceId,
        _: GuestConsoleKind,
        _: Caller,
    ) -> Result<crate::transport::guest_console::OpenConsole, ApiError> {
        unsupported()
    }
    async fn send_keys(&self, _: String, _: axum::body::Bytes) -> Result<(), ApiError> {
        unsupported()
    }
}

#[async_trait]
impl LocalBackend for FakeBackend {
    async fn shim(&self, _call: ShimCall) -> Result<ShimView, ApiError> {
        unsupported()
    }
    async fn members(&self) -> Result<MembersView, ApiError> {
        unsupported()
    }
    async fn rekey(&self, _request: RekeyRequest) -> Result<RekeyView, ApiError> {
        unsupported()
    }
    async fn shutdown(&self, _kind: ShutdownKind) -> Result<(), ApiError> {
        Ok(())
    }
    async fn create_token(&self, _request: TokenRequest, _caller: Caller) -> Result<TokenView, ApiError> {
        unsupported()
    }
}

#[async_trait]
impl crate::transport::backend::UpgradeBackend for FakeBackend {
    async fn installed_program(&self, _node: &NodeId) -> crate::types::InstalledProgram {
        crate::types::InstalledProgram::Running
    }
    async fn restart_into_installed_program(&self, _node: &NodeId) -> Result<(), ApiError> {
        unsupported()
    }
}
