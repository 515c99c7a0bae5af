//! Clients that connect again before the server knows what it serves.

use std::sync::Arc;
use std::time::Duration;

use sdc_nbd::export::Exports;
use sdc_nbd::limits::Limits;
use sdc_nbd::serve::{ConnectionError, Server};
use sdc_nbd::wire::option::{InfoRequest, OptionHead, code};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::common::Memory;

/// Learns of its one export, `disk`, when it is told.
struct Late(watch::Receiver<Option<Arc<Memory>>>);

impl Exports for Late {
    type Export = Memory;
    async fn ready(&self, _: Option<&str>) {
        self.0.clone().wait_for(Option::is_some).await.unwrap();
    }
    async fn list(&self) -> Vec<String> {
        self.0.borrow().iter().map(|_| "disk".to_owned()).collect()
    }
    async fn open(&self, name: &str) -> Option<Arc<Memory>> {
        self.0.borrow().clone().filter(|_| name == "disk")
    }
}

type Served = JoinHandle<Result<(), ConnectionError>>;

/// A client that has asked for an option, and its connection at the server.
async fn asks(server: &Server<Late>, option: u32, export: &str) -> (DuplexStream, Served) {
    let (mut client, there) = tokio::io::duplex(1 << 16);
    let (reader, writer) = tokio::io::split(there);
    let server = server.clone();
    let served = tokio::spawn(async move { server.serve(reader, writer).await });
    client.read_exact(&mut [0; 18]).await.unwrap();
    let ask = InfoRequest { name: export.to_owned(), kinds: vec![] }.encode();
    let ask = if option == code::LIST { &[][..] } else { &ask };
    let head = OptionHead { option, length: ask.len() as u32 }.encode();
    client.write_all(&[&3u32.to_be_bytes()[..], &head, ask].concat()).await.unwrap();
    (client, served)
}

/// The kind of the next reply.
async fn answered(client: &mut DuplexStream) -> u32 {
    let mut head = [0; 20];
    client.read_exact(&mut head).await.unwrap();
    u32::from_be_bytes(head[12..16].try_into().unwrap())
}

#[tokio::test]
async fn a_client_that_returns_early_waits_for_its_export() {
    let (known, exports) = watch::channel(None);
    let server = Server::new(Late(exports), Limits::default());
    let (mut waits, _served) = asks(&server, code::GO, "disk").await;
    let (mut lists, _listed) = asks(&server, code::LIST, "").await;
    let (mut other, _refused) = asks(&server, code::GO, "other").await;

    let (gone, served) = asks(&server, code::GO, "disk").await;
    drop(gone);
    let ended = served.await.unwrap();
    assert!(matches!(ended, Err(ConnectionError::Handshake(_))), "it keeps its place: {ended:?}");
    let soon = tokio::time::timeout(Duration::from_millis(50), waits.read_u8()).await;
    assert!(soon.is_err(), "nothing can be said yet");

    known.send_replace(Some(Arc::new(Memory::new(1 << 20))));
    assert_eq!(answered(&mut waits).await, 3, "information about the export");
    assert_eq!(answered(&mut lists).await, 2, "its name");
    assert_eq!(answered(&mut other).await, 0x8000_0006, "unknown");
}

#[tokio::test]
async fn a_client_does_not_wait_longer_than_a_handshake_may_take() {
    let (_known, exports) = watch::channel(None);
    let limits = Limits { handshake: Duration::from_millis(100), ..Limits::default() };
    let server = Server::new(Late(exports), limits);
    let (mut client, served) = asks(&server, code::GO, "disk").await;
    let mut said = Vec::new();
    client.read_to_end(&mut said).await.unwrap();
    assert_eq!(said, b"", "no refusal: the client may try again");
    assert!(matches!(served.await.unwrap(), Err(ConnectionError::HandshakeTimeout(_))));
}
