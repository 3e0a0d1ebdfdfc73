//! A connection that tells when it is opened and when it ends: a channel of tonic replaces a lost one without a word.

use crate::{events::say, options::Options};
use hyper_util::rt::TokioIo;
use serde_json::json;
use std::{
    error::Error,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tonic::transport::{Channel, Endpoint};

struct Watched {
    socket: TcpStream,
    opened: Instant,
}

impl Drop for Watched {
    fn drop(&mut self) {
        say("disconnected", json!({"after": self.opened.elapsed().as_secs_f64()}));
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, into)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// A channel with the values of the document: a ping every 30 s, calls or none, and 10 s for its answer.
pub async fn channel(options: &mut Options) -> Result<Channel, Box<dyn Error>> {
    let target = options.target.clone();
    let endpoint = Endpoint::from_shared(format!("http://{target}"))?
        .connect_timeout(Duration::from_secs(5))
        .timeout(Duration::from_secs(30))
        .http2_keep_alive_interval(options.seconds("interval", 30.0)?)
        .keep_alive_timeout(options.seconds("timeout", 10.0)?)
        .keep_alive_while_idle(true)
        .tcp_keepalive(Some(Duration::from_secs(10)))
        .http2_adaptive_window(options.get("adaptive", true)?);
    let connect = tower::service_fn(move |_| {
        let target = target.clone();
        async move {
            let socket = TcpStream::connect(target).await?;
            say("connected", json!({}));
            Ok::<_, io::Error>(TokioIo::new(Watched { socket, opened: Instant::now() }))
        }
    });
    Ok(endpoint.connect_with_connector_lazy(connect))
}
