//! The numeric codes with which an `lrm_rsc_op` entry records the result of an operation.

/// Exit codes of resource agents, in the attribute `rc-code` (OCF 1.1, "Exit Status Codes").
pub(crate) mod ocf {
    pub const SUCCESS: i32 = 0;
    pub const ERR_GENERIC: i32 = 1;
    pub const ERR_ARGS: i32 = 2;
    pub const ERR_UNIMPLEMENTED: i32 = 3;
    pub const ERR_PERM: i32 = 4;
    pub const ERR_INSTALLED: i32 = 5;
    pub const ERR_CONFIGURED: i32 = 6;
    pub const NOT_RUNNING: i32 = 7;
    pub const RUNNING_PROMOTED: i32 = 8;
    pub const FAILED_PROMOTED: i32 = 9;
    pub const DEGRADED: i32 = 190;
    pub const DEGRADED_PROMOTED: i32 = 191;
}

/// Whether and how the agent was executed: the attribute `op-status`, Pacemaker's `enum pcmk_exec_status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpStatus {
    Pending,
    Done,
    Cancelled,
    TimedOut,
    NotSupported,
    Error,
    /// The execution failed, and must not be retried on this node.
    ErrorHard,
    /// The execution failed, and must not be retried on any node.
    ErrorFatal,
    NotInstalled,
    /// Any other reason why the agent did not run.
    Other,
}

impl OpStatus {
    pub fn from_code(code: i32) -> Self {
        match code {
            -1 => Self::Pending,
            0 => Self::Done,
            1 => Self::Cancelled,
            2 => Self::TimedOut,
            3 => Self::NotSupported,
            4 => Self::Error,
            5 => Self::ErrorHard,
            6 => Self::ErrorFatal,
            7 => Self::NotInstalled,
            _ => Self::Other,
        }
    }
}
