//! Why the files of a file set cannot be rendered, checked or installed.

pub type FileResult<T = ()> = Result<T, FileError>;

/// Why an operation on a file set failed. No variant holds a secret: secrets are redacted when the error is created.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// An error of an implementation of [`FileHost`](crate::FileHost). This crate only passes it on.
    #[error(transparent)]
    Host(Box<dyn std::error::Error + Send + Sync>),
    /// Holds the redacted message of a [`TemplateError`](crate::TemplateError).
    #[error("{0}")]
    Render(String),
    /// A file that hafen does not manage, with other content, already exists at a path of the file set.
    #[error("{path} exists and is not managed; set `adopt: true` to back it up and overwrite it")]
    PathConflict { path: String },
    #[error("the config check `{program}` failed: {output}")]
    CheckFailed { program: String, output: String },
    #[error("`{program}` failed: {output}")]
    OnChangeFailed { program: String, output: String },
    #[error("the health check {check} failed: {reason}")]
    Unhealthy { check: hafen_model::HealthCheckMethod, reason: String },
    #[error("the config files could not be prepared; `hafen why {}` shows the cause", .0.name())]
    NoUsableFileVersion(hafen_model::FileSetId),
}

impl FileError {
    /// The status of a file set for which an operation has failed with this error.
    pub(crate) fn to_status(&self) -> hafen_model::FileStatus {
        hafen_model::FileStatus::Unfit(self.to_string())
    }

    /// Wraps an error of the host.
    pub fn host(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Host(Box::new(error))
    }
}
