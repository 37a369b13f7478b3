//! Reads a response into memory, up to a limit.

use reqwest::Response;

/// Why a body was not read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("the response is larger than {limit} bytes")]
    TooLarge { limit: usize },
    /// The connection failed or timed out.
    #[error(transparent)]
    Interrupted(#[from] reqwest::Error),
}

/// Reads a whole body of at most `limit` bytes. A larger `Content-Length` fails at once.
pub async fn read(response: &mut Response, limit: usize) -> Result<Vec<u8>, ReadError> {
    if response.content_length().is_some_and(|length| length > limit as u64) {
        return Err(ReadError::TooLarge { limit });
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > limit {
            return Err(ReadError::TooLarge { limit });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}
