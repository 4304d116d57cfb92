//! Reads the frames of [`proto::framing`] from an async stream.

use std::io;

use proto::framing::{Framing, PREFIX_BYTES};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Reads one frame and nothing beyond it, and returns its body. This function is not cancel safe.
pub(crate) async fn read(framing: Framing, from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut prefix = [0; PREFIX_BYTES];
    from.read_exact(&mut prefix).await?;

    let mut body = vec![0; framing.body_bytes(prefix).map_err(io::Error::other)?];
    from.read_exact(&mut body).await?;
    Ok(body)
}
