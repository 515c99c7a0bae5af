//! One handshake: fixed newstyle, from the greeting to the chosen export.
//!
//! Every option gets an answer, unknown ones too; malformed ones get an error and the talk goes on, as the protocol
//! asks. What loses the place in the stream, and what is too long to read away, ends the connection. The number of
//! options is bounded here, their time by the caller.
//!
//! Where TLS is required ([`Security::Required`]) nothing is given away before it: whatever is asked is answered with "TLS
//! first", and after STARTTLS everything begins anew inside, because nothing agreed before may survive it. A unix socket
//! has no TLS: whoever may open it is trusted by the file's permissions, and STARTTLS is answered with "policy".
//!
//! A client that asks for an export waits until the server can tell whether it has it ([`Exports::ready`]).

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::export::{Export, Exports};
use crate::grant::Granted;
use crate::limits::{MAX_CONTEXTS, MAX_DISCARDED_OPTION, MAX_NAME, MAX_OPTION, MAX_OPTION_COUNT};
use crate::source::Source;
use crate::wire::option::{
    BASE_ALLOCATION, BASE_ALLOCATION_ID, DIFFERENCES, DIFFERENCES_ID, FIXED_NEWSTYLE, InfoRequest, MetaRequest,
    NO_ZEROES, OptionHead, code, greeting, info, info_block_size, info_export, name, push_reply, reply,
};
use crate::wire::{Headers, flags};

/// What the two sides agreed on.
#[derive(Debug)]
pub(crate) struct Agreed<E> {
    pub(crate) export: Arc<E>,
    pub(crate) name: String,
    pub(crate) headers: Headers,
    pub(crate) contexts: Contexts<E>,
    /// This process has connected, for the kernel's nbd.
    pub(crate) is_device: bool,
}

/// What a client wants to know by BLOCK_STATUS.
#[derive(Debug)]
pub(crate) struct Contexts<E> {
    /// What holds data.
    pub(crate) allocation: bool,
    /// What may differ from each of these.
    pub(crate) others: Vec<Arc<E>>,
}

impl<E> Contexts<E> {
    const NONE: Self = Self { allocation: false, others: Vec::new() };

    pub(crate) fn is_empty(&self) -> bool {
        !self.allocation && self.others.is_empty()
    }
}

/// What protects the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Security {
    /// The permissions of a unix socket.
    Local,
    /// The same, and the client is this very process. It must not wait for itself.
    Own,
    /// Nothing yet: TLS must come first.
    Required,
    /// TLS, with a client whose certificate was verified, and what it may use. What it may not does not exist for it.
    Established(Granted),
}

/// How the talk about options ended.
#[derive(Debug)]
pub(crate) enum Outcome<E> {
    /// An export is chosen.
    Agreed(Agreed<E>),
    /// The client said good-bye.
    Left,
    /// The client was told to begin TLS.
    StartTls,
}

/// Why a handshake ended without an export.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The socket failed or closed.
    #[error("the connection ended in the handshake: {0}")]
    Io(#[from] io::Error),
    /// Bytes that are not the protocol.
    #[error("the peer does not speak NBD: {0}")]
    Garbage(&'static str),
    /// EXPORT_NAME of something that is not there; the option has no error reply.
    #[error("export {0:?} does not exist")]
    UnknownExport(String),
    /// More options than any client needs.
    #[error("more than {MAX_OPTION_COUNT} options")]
    TooManyOptions,
    /// EXPORT_NAME before TLS, where TLS is required.
    #[error("the client did not start TLS")]
    TlsRequired,
    /// TLS itself failed: no certificate, or none of ours.
    #[error("the TLS handshake with the client failed: {0}")]
    Tls(io::Error),
}

/// What an export offers, as transmission flags.
pub fn transmission_flags<E: Export>(export: &E, headers: Headers) -> u16 {
    let mut offered = flags::HAS_FLAGS | flags::FLUSH | flags::FUA | flags::CAN_MULTI_CONN | flags::CACHE;
    offered |= if export.read_only() { flags::READ_ONLY } else { flags::TRIM | flags::WRITE_ZEROES | flags::FAST_ZERO };
    if headers >= Headers::Structured {
        offered |= flags::DF;
    }
    offered
}

/// Sends the greeting and reads the client's flags. What these say of zeroes after EXPORT_NAME; they hold inside TLS too.
pub(crate) async fn exchange_flags<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    source: &mut Source<R>,
    writer: &mut W,
) -> Result<bool, HandshakeError> {
    writer.write_all(&greeting()).await?;
    let mut client_flags = [0; 4];
    source.read_exact(&mut client_flags).await?;
    let client_flags = u32::from_be_bytes(client_flags);
    if client_flags & !u32::from(FIXED_NEWSTYLE | NO_ZEROES) != 0 {
        return Err(HandshakeError::Garbage("unknown client flags"));
    }
    Ok(client_flags & u32::from(NO_ZEROES) != 0)
}

/// Talks until an export is chosen, TLS begins, or the client leaves.
pub(crate) async fn negotiate<X: Exports, R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    exports: &X,
    source: &mut Source<R>,
    writer: &mut W,
    security: Security,
    no_zeroes: bool,
) -> Result<Outcome<X::Export>, HandshakeError> {
    let mut talk = Talk { exports, source, security, headers: Headers::Simple, chosen: None, out: Vec::new() };
    for _ in 0..MAX_OPTION_COUNT {
        let mut head = [0; 16];
        talk.source.read_exact(&mut head).await?;
        let head = OptionHead::decode(&head).ok_or(HandshakeError::Garbage("expected an option"))?;
        talk.out.clear();
        if head.length > MAX_OPTION {
            if head.length > MAX_DISCARDED_OPTION {
                return Err(HandshakeError::Garbage("an option is far too long"));
            }
            talk.source.discard(u64::from(head.length)).await?;
            push_reply(&mut talk.out, head.option, reply::ERR_TOO_BIG, b"option too long");
            writer.write_all(&talk.out).await?;
            continue;
        }
        let mut payload = vec![0; head.length as usize];
        talk.source.read_exact(&mut payload).await?;
        let next = talk.option(head.option, &payload, no_zeroes).await?;
        writer.write_all(&talk.out).await?;
        writer.flush().await?;
        match next {
            Next::Option => {}
            Next::Start(agreed) => return Ok(Outcome::Agreed(agreed)),
            Next::StartTls => return Ok(Outcome::StartTls),
            Next::Close => return Ok(Outcome::Left),
        }
    }
    Err(HandshakeError::TooManyOptions)
}

enum Next<E> {
    Option,
    Start(Agreed<E>),
    StartTls,
    Close,
}

struct Talk<'a, X: Exports, R> {
    exports: &'a X,
    source: &'a mut Source<R>,
    security: Security,
    headers: Headers,
    /// The metadata contexts that were chosen, and for which export; another one does not inherit them.
    chosen: Option<(String, Contexts<X::Export>)>,
    out: Vec<u8>,
}

impl<X: Exports, R: AsyncRead + Unpin> Talk<'_, X, R> {
    async fn option(
        &mut self,
        option: u32,
        payload: &[u8],
        no_zeroes: bool,
    ) -> Result<Next<X::Export>, HandshakeError> {
        match option {
            code::STARTTLS => return Ok(self.start_tls(payload)),
            code::EXPORT_NAME if self.security == Security::Required => return Err(HandshakeError::TlsRequired),
            code::EXPORT_NAME => return self.export_name(payload, no_zeroes).await,
            code::ABORT => {
                self.reply(option, reply::ACK, &[]);
                return Ok(Next::Close);
            }
            _ if self.security == Security::Required => {
                self.reply(option, reply::ERR_TLS_REQD, b"TLS is required: send STARTTLS first")
            }
            code::GO | code::INFO => return self.info(option, payload).await,
            code::LIST => self.list(payload).await?,
            code::STRUCTURED_REPLY if payload.is_empty() && self.headers < Headers::Extended => {
                self.headers = Headers::Structured;
                self.reply(option, reply::ACK, &[]);
            }
            code::EXTENDED_HEADERS if payload.is_empty() && self.headers < Headers::Extended => {
                self.headers = Headers::Extended;
                self.reply(option, reply::ACK, &[]);
            }
            code::STRUCTURED_REPLY if payload.is_empty() => {
                self.reply(option, reply::ERR_EXT_HEADER_REQD, b"extended headers are already negotiated");
            }
            code::STRUCTURED_REPLY | code::EXTENDED_HEADERS => {
                self.reply(option, reply::ERR_INVALID, b"this option must have no data and must not be repeated");
            }
            code::LIST_META_CONTEXT | code::SET_META_CONTEXT => self.meta_context(option, payload).await?,
            _ => self.reply(option, reply::ERR_UNSUP, b"unknown option"),
        }
        Ok(Next::Option)
    }

    fn may_use(&self, name: &str) -> bool {
        match &self.security {
            Security::Established(granted) => granted.includes(name),
            Security::Local | Security::Own => true,
            Security::Required => false,
        }
    }

    async fn open(&mut self, name: &str) -> Result<Option<Arc<X::Export>>, HandshakeError> {
        if !self.may_use(name) {
            return Ok(None);
        }
        self.wait_ready(Some(name)).await?;
        Ok(self.exports.open(name).await)
    }

    /// Waits until the server knows its exports, or the client leaves. The time of the handshake is the limit.
    async fn wait_ready(&mut self, name: Option<&str>) -> Result<(), HandshakeError> {
        if self.security == Security::Own {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = self.exports.ready(name) => Ok(()),
            gone = self.source.ended() => Err(gone.into()),
        }
    }

    fn reply(&mut self, option: u32, kind: u32, payload: &[u8]) {
        push_reply(&mut self.out, option, kind, payload);
    }

    fn start_tls(&mut self, payload: &[u8]) -> Next<X::Export> {
        match self.security {
            Security::Required if payload.is_empty() => {
                self.reply(code::STARTTLS, reply::ACK, &[]);
                return Next::StartTls;
            }
            Security::Required => self.reply(code::STARTTLS, reply::ERR_INVALID, b"STARTTLS must have no data"),
            Security::Local | Security::Own => {
                self.reply(code::STARTTLS, reply::ERR_POLICY, b"TLS is not supported on a unix socket")
            }
            Security::Established(_) => self.reply(code::STARTTLS, reply::ERR_INVALID, b"TLS is already active"),
        }
        Next::Option
    }

    fn agreed(&mut self, name: String, export: Arc<X::Export>) -> Next<X::Export> {
        let chosen = self.chosen.take().filter(|(chosen_for, _)| *chosen_for == name);
        let contexts = chosen.map_or(Contexts::NONE, |(_, contexts)| contexts);
        Next::Start(Agreed { export, name, headers: self.headers, contexts, is_device: self.security == Security::Own })
    }

    async fn export_name(&mut self, payload: &[u8], no_zeroes: bool) -> Result<Next<X::Export>, HandshakeError> {
        let name = name(payload).ok_or(HandshakeError::Garbage("a malformed export name"))?;
        let Some(export) = self.open(&name).await? else { return Err(HandshakeError::UnknownExport(name)) };
        self.out.extend_from_slice(&export.size_bytes().to_be_bytes());
        self.out.extend_from_slice(&transmission_flags(&*export, self.headers).to_be_bytes());
        if !no_zeroes {
            self.out.extend_from_slice(&[0; 124]);
        }
        Ok(self.agreed(name, export))
    }

    async fn info(&mut self, option: u32, payload: &[u8]) -> Result<Next<X::Export>, HandshakeError> {
        let Some(request) = InfoRequest::decode(payload) else {
            self.reply(option, reply::ERR_INVALID, b"malformed request");
            return Ok(Next::Option);
        };
        let Some(export) = self.open(&request.name).await? else {
            self.reply(option, reply::ERR_UNKNOWN, b"no such export");
            return Ok(Next::Option);
        };
        let offered = transmission_flags(&*export, self.headers);
        self.reply(option, reply::INFO, &info_export(export.size_bytes(), offered));
        if request.kinds.contains(&info::NAME) {
            let mut payload = info::NAME.to_be_bytes().to_vec();
            payload.extend_from_slice(request.name.as_bytes());
            self.reply(option, reply::INFO, &payload);
        }
        if request.kinds.contains(&info::BLOCK_SIZE) {
            self.reply(option, reply::INFO, &info_block_size());
        }
        self.reply(option, reply::ACK, &[]);
        Ok(if option == code::GO { self.agreed(request.name, export) } else { Next::Option })
    }

    async fn list(&mut self, payload: &[u8]) -> Result<(), HandshakeError> {
        if !payload.is_empty() {
            self.reply(code::LIST, reply::ERR_INVALID, b"LIST must have no data");
            return Ok(());
        }
        self.wait_ready(None).await?;
        for name in self.exports.list().await {
            if name.len() > MAX_NAME || !self.may_use(&name) {
                continue;
            }
            let mut entry = u32::try_from(name.len()).expect("at most 4096").to_be_bytes().to_vec();
            entry.extend_from_slice(name.as_bytes());
            self.reply(code::LIST, reply::SERVER, &entry);
        }
        self.reply(code::LIST, reply::ACK, &[]);
        Ok(())
    }

    async fn meta_context(&mut self, option: u32, payload: &[u8]) -> Result<(), HandshakeError> {
        let set = option == code::SET_META_CONTEXT;
        if set {
            // Whatever this request comes to, it replaces what was chosen before.
            self.chosen = None;
        }
        if self.headers < Headers::Structured {
            self.reply(option, reply::ERR_INVALID, b"negotiate structured replies first");
            return Ok(());
        }
        let Some(request) = MetaRequest::decode(payload) else {
            self.reply(option, reply::ERR_INVALID, b"malformed request");
            return Ok(());
        };
        let Some(export) = self.open(&request.name).await? else {
            self.reply(option, reply::ERR_UNKNOWN, b"no such export");
            return Ok(());
        };
        let is_meant = |context: &str| if set { request.sets(context) } else { request.lists(context) };
        let mut contexts = Contexts { allocation: is_meant(BASE_ALLOCATION), others: Vec::new() };
        if contexts.allocation {
            self.show_context(option, BASE_ALLOCATION_ID, BASE_ALLOCATION);
        }
        for (other, found) in self.exports.related(&export).await {
            let context = format!("{DIFFERENCES}{other}");
            if self.may_use(&other) && is_meant(&context) && contexts.others.len() < MAX_CONTEXTS {
                self.show_context(option, DIFFERENCES_ID + contexts.others.len() as u32, &context);
                contexts.others.push(found);
            }
        }
        if set {
            self.chosen = Some((request.name, contexts));
        }
        self.reply(option, reply::ACK, &[]);
        Ok(())
    }

    fn show_context(&mut self, option: u32, id: u32, name: &str) {
        let id = if option == code::SET_META_CONTEXT { id } else { 0 };
        let mut context = id.to_be_bytes().to_vec();
        context.extend_from_slice(name.as_bytes());
        self.reply(option, reply::META_CONTEXT, &context);
    }
}
