//! A client for HTTP/1.1 on loopback, with one connection a request. It never retries, redirects or merges headers, so a
//! case sees exactly what the server has sent.

use std::fmt;
use std::net::SocketAddr;

use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::{PATIENCE, Result};

pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) body: String,
    headers: Vec<(String, String)>,
}

impl Reply {
    pub(crate) fn headers(&self, name: &str) -> Vec<&str> {
        let matches = self
            .headers
            .iter()
            .filter(|(key, _)| key.eq_ignore_ascii_case(name));
        matches.map(|(_, value)| value.as_str()).collect()
    }

    /// Returns the body of a reply that has to be a 200.
    pub(crate) fn json(&self) -> Result<Value> {
        ensure!(self.status == 200, "the reply is {self}");
        serde_json::from_str(&self.body).map_err(|_| format!("the reply is not JSON: {self}").into())
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {:.400}", self.status, self.body.trim())?;
        for branch in self.headers(crate::headers::BRANCH) {
            write!(formatter, " (unanimo-branch: {branch})")?;
        }
        Ok(())
    }
}

pub(crate) async fn get(server: SocketAddr, path: &str) -> Result<Reply> {
    send(server, &format!("GET {path}"), "\r\n").await
}

pub(crate) async fn post(
    server: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
    body: &Value,
) -> Result<Reply> {
    let headers: String = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let body = body.to_string();
    let rest = format!(
        "{headers}content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    send(server, &format!("POST {path}"), &rest).await
}

async fn send(server: SocketAddr, target: &str, rest: &str) -> Result<Reply> {
    let exchange = async {
        let mut stream = TcpStream::connect(server).await?;
        let request = format!("{target} HTTP/1.1\r\nhost: {server}\r\nconnection: close\r\n{rest}");
        stream.write_all(request.as_bytes()).await?;
        read_reply(&mut BufReader::new(stream)).await
    };
    // A server may itself wait for as long as the kit's patience.
    let reply = tokio::time::timeout(2 * PATIENCE, exchange).await;
    let reply = reply.unwrap_or_else(|elapsed| Err(elapsed.into()));
    reply.map_err(|error| format!("{target} has no reply: {error}").into())
}

async fn read_reply(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<Reply> {
    let status = read_line(stream)
        .await?
        .split(' ')
        .nth(1)
        .ok_or("the status is missing")?
        .parse()?;
    let mut reply = Reply {
        status,
        body: String::new(),
        headers: Vec::new(),
    };
    while let Some((name, value)) = read_line(stream).await?.split_once(':') {
        reply.headers.push((name.to_owned(), value.trim().to_owned()));
    }
    let mut body = Vec::new();
    if !reply.headers("transfer-encoding").is_empty() {
        while let length @ 1.. = u64::from_str_radix(&read_line(stream).await?, 16)? {
            (&mut *stream).take(length).read_to_end(&mut body).await?;
            read_line(stream).await?;
        }
    } else if let [length] = reply.headers("content-length")[..] {
        body.resize(length.parse()?, 0);
        stream.read_exact(&mut body).await?;
    } else {
        stream.read_to_end(&mut body).await?;
    }
    reply.body = String::from_utf8_lossy(&body).into_owned();
    Ok(reply)
}

async fn read_line(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<String> {
    let mut line = String::new();
    ensure!(
        stream.read_line(&mut line).await? > 0,
        "the connection has closed"
    );
    Ok(line.trim_end().to_owned())
}
