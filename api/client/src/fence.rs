//! Stops the requests of a leader whose term is over. Every component's client is built on this layer.
//!
//! A request does nothing until the caller's task polls it, so the check sees the term of that task, whichever client
//! or account it uses.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::Response;
use http_body::{Body, Frame};
use task::group::Fenced;
use tower::Service;

/// Wraps the requests and response bodies of a service in [`Fenced`].
#[derive(Clone)]
pub(crate) struct Fence<S>(pub S);

impl<S, R, B> Service<R> for Fence<S>
where
    S: Service<R, Response = Response<B>>,
    S::Future: Send + 'static,
{
    type Response = Response<FencedBody<B>>;
    type Error = S::Error;
    type Future = Fenced<dyn Future<Output = Result<Self::Response, S::Error>> + Send>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let response = self.0.call(request);
        Fenced::new(Box::pin(async { Ok(response.await?.map(|body| FencedBody(Fenced::new(Box::pin(body))))) }))
    }
}

/// The body of an in-process watch runs the API server's code, whose tasks must not join the reader's term.
pub(crate) struct FencedBody<B>(Fenced<B>);

impl<B: Body> Body for FencedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        self.get_mut().0.poll_with(cx, Body::poll_frame)
    }
}
