//! An idle client without a certificate, which keeps a connection open and only answers pings.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The HTTP/2 preface with empty settings.
pub const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const PING: u8 = 6;
const ACK_FLAG: u8 = 1;

/// Whether a gRPC server closes, within this time, a connection in plain text that only answers pings.
pub fn is_closed_within(limit: Duration, address: &str) -> bool {
    let deadline = Instant::now() + limit;
    let mut stream = TcpStream::connect(address).expect("the server listens");
    stream
        .set_read_timeout(Some(limit))
        .expect("the limit is not zero");
    stream
        .write_all(HTTP2_PREFACE)
        .expect("a new connection is writable");
    while Instant::now() < deadline {
        if let Err(error) = answer(&mut stream) {
            return error.kind() != ErrorKind::WouldBlock;
        }
    }
    false
}

/// Reads one HTTP/2 frame, and acknowledges it if it is a ping.
fn answer(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut frame = vec![0; 9];
    stream.read_exact(&mut frame)?;
    let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
    frame.resize(9 + length as usize, 0);
    stream.read_exact(&mut frame[9..])?;
    if frame[3] == PING && frame[4] != ACK_FLAG {
        frame[4] = ACK_FLAG;
        stream.write_all(&frame)?;
    }
    Ok(())
}
