//! `/logs/…`: the node's own log files, as `kubectl get --raw /api/v1/nodes/NODE/proxy/logs/` shows them.

use std::path::{Component, Path};

use futures::TryStreamExt as _;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use tokio_util::io::ReaderStream;

use super::route::{Answer, text};

pub(super) const ROOT: &str = "/var/log";

/// Answers with a file, or with the names in a directory.
pub(super) async fn serve(parts: &[&str]) -> Answer {
    serve_below(Path::new(ROOT), parts).await
}

async fn serve_below(root: &Path, parts: &[&str]) -> Answer {
    let below: std::path::PathBuf = parts.iter().collect();
    if !below.components().all(|part| matches!(part, Component::Normal(_))) {
        return text(StatusCode::BAD_REQUEST, "invalid URL path\n");
    }
    let path = root.join(&below);
    let missing = || text(StatusCode::NOT_FOUND, "404 page not found\n");
    let Ok(metadata) = tokio::fs::metadata(&path).await else { return missing() };
    if metadata.is_dir() {
        return listing(&path).await.unwrap_or_else(|_| missing());
    }
    // A pipe, or a device, would never end.
    if !metadata.is_file() {
        return missing();
    }
    let Ok(file) = tokio::fs::File::open(&path).await else { return missing() };
    let frames = ReaderStream::new(file).map_ok(Frame::data);
    let mut answer = Response::new(UnsyncBoxBody::new(StreamBody::new(frames)));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    answer
}

async fn listing(path: &Path) -> std::io::Result<Answer> {
    let mut entries = tokio::fs::read_dir(path).await?;
    let mut names = Vec::new();
    while let Some(entry) = entries.next_entry().await? {
        let is_dir = entry.file_type().await.is_ok_and(|kind| kind.is_dir());
        names.push(format!("{}{}", entry.file_name().to_string_lossy(), if is_dir { "/" } else { "" }));
    }
    names.sort();
    let safe = |name: &str| name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
    let lines: String = names.iter().map(|name| format!("<a href=\"{0}\">{0}</a>\n", safe(name))).collect();
    let mut answer = text(StatusCode::OK, format!("<pre>\n{lines}</pre>\n"));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    Ok(answer)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn files_and_names_but_nothing_above() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("log/sub")).unwrap();
        std::fs::write(dir.path().join("log/a.log"), "line\n").unwrap();
        std::fs::write(dir.path().join("secret"), "no").unwrap();
        let root = dir.path().join("log");
        let get = async |parts: &[&str]| {
            let answer = serve_below(&root, parts).await;
            let status = answer.status().as_u16();
            let body = answer.into_body().collect().await.unwrap().to_bytes();
            (status, String::from_utf8(body.to_vec()).unwrap())
        };
        assert_eq!(get(&["a.log"]).await, (200, "line\n".to_owned()));
        let list = "<pre>\n<a href=\"a.log\">a.log</a>\n<a href=\"sub/\">sub/</a>\n</pre>\n";
        assert_eq!(get(&[]).await, (200, list.to_owned()));
        for parts in [&["..", "secret"][..], &["sub", "../../secret"], &["/etc/passwd"]] {
            assert_eq!(get(parts).await.0, 400, "{parts:?}");
        }
        assert_eq!(get(&["none"]).await.0, 404);
    }
}
