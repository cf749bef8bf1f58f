//! A stand-in for a model provider, on loopback.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

pub const API_KEY: &str = "made-up-key-0123456789";
const COMPLETION: &str = r#"{"object": "chat.completion", "model": "gpt-5",
    "choices": [{"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "Done."}}],
    "usage": {"prompt_tokens": 32, "completion_tokens": 996, "total_tokens": 1028}}"#;

/// A server that answers every request that has [`API_KEY`] with the same chat completion.
pub struct Model {
    pub url: String,
    calls: Arc<AtomicUsize>,
}

impl Model {
    pub async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/v1", listener.local_addr()?);
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = calls.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer(stream, counter.clone()));
            }
        });
        Ok(Self { url, calls })
    }

    /// How many requests have been answered.
    pub fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }
}

async fn answer(stream: TcpStream, calls: Arc<AtomicUsize>) -> io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await? > 0 {}
    if head.contains(API_KEY) {
        calls.fetch_add(1, Ordering::Relaxed);
        let response = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\n\
             content-length: {}\r\n\r\n{COMPLETION}",
            COMPLETION.len()
        );
        stream.write_all(response.as_bytes()).await?;
        // Closing with an unread body would reset the connection.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Ok(())
}
