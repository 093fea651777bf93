//! The OpenAPI document of all that is served over plain HTTP: one file, so that it can be read and
//! compared; tests keep it true.

use axum::http::header;
use axum::response::IntoResponse;

/// The OpenAPI document. It is written by hand, and tests compare it with the server.
const DOCUMENT: &str = include_str!("openapi.json");

/// Handles `GET /openapi.json`.
pub(super) async fn document() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], DOCUMENT)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    /// An integration test checks the methods of each path on a running member.
    #[test]
    fn every_path_is_in_the_document_and_the_other_way_round() {
        let document: Value = serde_json::from_str(DOCUMENT).unwrap();
        let documented: BTreeSet<_> =
            document["paths"].as_object().unwrap().keys().cloned().collect();
        let served: BTreeSet<_> =
            super::super::table().into_iter().map(|(path, _)| path.replace("{*", "{")).collect();
        assert_eq!(documented, served);
    }

    #[test]
    fn the_document_is_of_this_version() {
        let document: Value = serde_json::from_str(DOCUMENT).unwrap();
        assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    }
}
