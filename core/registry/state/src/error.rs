//! The errors of the REST API.

/// The `error_code` of a response. Its first three digits are the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
#[non_exhaustive]
pub enum Code {
    BadRequest = 400,
    Unauthenticated = 401,
    PathNotFound = 404,
    MethodNotAllowed = 405,
    UnsupportedMediaType = 415,
    InvalidRequest = 422,
    Unavailable = 503,
    Forbidden = 40301,
    SubjectNotFound = 40401,
    VersionNotFound = 40402,
    SchemaNotFound = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    NoSubjectConfig = 40408,
    NoSubjectMode = 40409,
    Incompatible = 40901,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidLevel = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    IdMismatch = 42207,
    InvalidSubject = 42208,
    TooLarge = 42209,
    Storage = 50001,
    Timeout = 50002,
    ForwardingFailed = 50003,
    NoLeader = 50004,
}

/// Maximum length of a message, which may quote a request.
const MESSAGE_CHARS_MAX: usize = 8_000;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApiError {
    /// The error code.
    pub code: Code,
    /// What is wrong, and how to fix it.
    pub message: String,
}

impl Code {
    /// Creates an error with this code.
    #[must_use]
    pub fn error(self, message: impl AsRef<str>) -> ApiError {
        ApiError { code: self, message: message.as_ref().chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    /// Returns the HTTP status.
    #[must_use]
    pub fn status(self) -> u16 {
        if self as u16 >= 1_000 { self as u16 / 100 } else { self as u16 }
    }
}

impl From<chronik_core_schema::Error> for ApiError {
    fn from(error: chronik_core_schema::Error) -> Self {
        Code::InvalidSchema.error(format!("Invalid schema: {error}"))
    }
}

pub(crate) type Result<T> = std::result::Result<T, ApiError>;
