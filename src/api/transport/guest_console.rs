//! The response that streams the output of a guest's console.

use axum::body::Body;
use axum::response::{IntoResponse, Response};

/// The response header with the id of an open console.
pub const CONSOLE_ID_HEADER: &str = "hafen-console";

/// An open connection to the console of a guest. `output` streams what the guest shows, and keyboard input is sent to
/// `id`.
pub struct OpenConsole {
    pub id: String,
    pub output: Body,
}

impl IntoResponse for OpenConsole {
    fn into_response(self) -> Response {
        let headers = [(CONSOLE_ID_HEADER, self.id), ("content-type", "application/octet-stream".to_owned())];
        (axum::Extension(hafen_net::EndlessStreamMarker), headers, self.output).into_response()
    }
}
