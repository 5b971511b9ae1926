//! Why hafen does not support a call of one of Pacemaker's tools. The tool prints the message after its own name.

/// The words of Pacemaker's tools for a cluster that cannot be reached. Agents search for them, so they must not
/// change.
const NOT_CONNECTED_PHRASE: &str = "not connected";

#[derive(Debug, thiserror::Error)]
pub(super) enum UsageError {
    #[error("hafen does not emulate this tool")]
    UnsupportedTool,
    #[error("`{0}` is not supported")]
    UnknownOption(String),
    #[error("`{0}` needs a value")]
    MissingValue(String),

    // Errors of `crm_mon` and `cibadmin`.
    #[error("only `--output-as=xml` is supported; for readable output, run `hafen status`")]
    UnsupportedOutputFormat,
    #[error("only `--query` is supported: the configuration is in git")]
    CibChangeUnsupported,
    #[error("`{0}` is not supported, only `//node_state//nvpair[@name='NAME']`")]
    UnsupportedXpath(String),

    // Errors of `crm_attribute`, `crm_master` and `attrd_updater`.
    #[error("utilization is declared in git: `capacity` of nodes, `utilization` of resources")]
    NodeUtilizationUnsupported,
    #[error("selecting by pattern is not supported")]
    PatternUnsupported,
    #[error("no resource was specified and OCF_RESOURCE_INSTANCE is not set")]
    NoResourceForPromotionScore,
    #[error("no attribute was specified")]
    NoAttribute,
    #[error("`{0}` is not a valid delay")]
    InvalidDelay(String),
    #[error("lifetime `{0}` is neither `reboot` nor `forever`")]
    InvalidLifetime(String),
    #[error("attributes of type `{0}` are not supported")]
    UnsupportedAttributeType(String),
    #[error("the attribute `terminate` fences nobody; run `hafen fence`")]
    TerminateUnsupported,

    // Errors of `crm_node`.
    #[error("`{0}` is not a valid node number")]
    InvalidNodeNumber(String),
    #[error("to remove a node, delete its Node document in git")]
    NodeRemovalUnsupported,
    #[error("no command was specified")]
    NoCommand,

    // Errors of `crm_resource`.
    #[error("no resource was specified")]
    NoResource,
    /// The agents VirtualDomain and Xen look for [`NOT_CONNECTED_PHRASE`] in this message, and then give up without a
    /// warning.
    #[error("agents are {NOT_CONNECTED_PHRASE} to utilization: declare it in git, as `utilization`")]
    ResourceUtilizationUnsupported,
    #[error("only `--ban`, `--locate` and `--meta --get-parameter` are supported")]
    UnsupportedCrmResourceCommand,
    #[error("an agent can read only its own meta-attributes")]
    MetaAttributeOfOtherResource,
}
