//! An HTTP response body: either a complete buffer, or a verb's output lines, streamed for as long as the client reads.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use shimai_control::Response;
use tokio::sync::mpsc::Receiver;

pub(super) enum ResponseBody {
    Full(Bytes),
    Lines(Receiver<Response>),
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let next = match self.get_mut() {
            Self::Full(bytes) => Poll::Ready(Some(std::mem::take(bytes)).filter(|bytes| !bytes.is_empty())),
            Self::Lines(lines) => lines.poll_recv(context).map(|line| match line {
                Some(Response::Text(line)) => Some(Bytes::from(line + "\n")),
                _ => None,
            }),
        };
        next.map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Lines(_) => SizeHint::new(),
        }
    }
}
