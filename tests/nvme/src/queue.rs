//! One connection, with any number of commands in progress.

use std::collections::{HashMap, VecDeque};
use std::io::{IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use sdc_nvme::command::Status;
use sdc_nvme::host::Request;
use sdc_nvme::wire::{Decoder, Digests, Outbox, Pdu};

use crate::Refused;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Answer {
    pub id: u16,
    pub status: Status,
    pub result: u64,
    pub data: Bytes,
}

pub struct Queue {
    stream: TcpStream,
    decoder: Decoder,
    buffer: Vec<u8>,
    input: BytesMut,
    outbox: Outbox,
    /// Each with the data that has come for it.
    sent: HashMap<u16, (Request, Bytes)>,
    answers: VecDeque<Answer>,
    last_id: u16,
}

impl Queue {
    pub fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let (input, outbox, sent, answers) = Default::default();
        let mut queue = Self {
            stream,
            decoder: Decoder::of_target(),
            buffer: vec![0; 256 << 10],
            input,
            outbox,
            sent,
            answers,
            last_id: 0,
        };
        queue.outbox.push(Pdu::InitRequest(Digests::default()));
        ensure!(matches!(queue.next_pdu()?, Pdu::InitResponse(_)), "{address} is no NVMe target");
        Ok(queue)
    }

    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Queues a command, and returns its id. It is sent before the next wait.
    pub fn submit(&mut self, request: Request) -> u16 {
        self.last_id = self.last_id.wrapping_add(1);
        while self.sent.contains_key(&self.last_id) {
            self.last_id = self.last_id.wrapping_add(1);
        }
        self.outbox.push(request.capsule(self.last_id));
        self.sent.insert(self.last_id, (request, Bytes::new()));
        self.last_id
    }

    pub fn flush(&mut self) -> std::io::Result<()> {
        while self.outbox.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 64];
            let count = self.outbox.chunks_vectored(&mut slices);
            let written = self.stream.write_vectored(&slices[..count])?;
            self.outbox.advance(written);
        }
        Ok(())
    }

    /// Sends a command and waits for it. Any status but success is the error [`Refused`].
    pub fn call(&mut self, request: Request) -> anyhow::Result<Answer> {
        let id = self.submit(request);
        let answer = self.wait_for(id)?;
        if answer.status == Status::SUCCESS { Ok(answer) } else { Err(Refused(answer.status).into()) }
    }

    pub fn wait_for(&mut self, id: u16) -> anyhow::Result<Answer> {
        loop {
            if let Some(answer) =
                self.answers.iter().position(|answer| answer.id == id).and_then(|at| self.answers.remove(at))
            {
                return Ok(answer);
            }
            let answer = self.receive()?;
            self.answers.push_back(answer);
        }
    }

    pub fn next_answer(&mut self) -> anyhow::Result<Answer> {
        self.answers.pop_front().map_or_else(|| self.receive(), Ok)
    }

    fn receive(&mut self) -> anyhow::Result<Answer> {
        const UNKNOWN: &str = "the target names a command that is not in progress";
        loop {
            match self.next_pdu()? {
                Pdu::ReadyToTransfer { id, tag, .. } => {
                    self.sent.get(&id).context(UNKNOWN)?.0.transfer(id, tag).for_each(|pdu| self.outbox.push(pdu))
                }
                Pdu::TargetData { id, mut data } => self.sent.get_mut(&id).context(UNKNOWN)?.1 = data.remove(0),
                Pdu::Response(done) => {
                    let (_, data) = self.sent.remove(&done.id).context(UNKNOWN)?;
                    return Ok(Answer { id: done.id, status: done.status, result: done.result, data });
                }
                other => bail!("the target sends {other:?}"),
            }
        }
    }

    fn next_pdu(&mut self) -> anyhow::Result<Pdu> {
        loop {
            if let Some(pdu) = self.decoder.decode(&mut self.input)? {
                return Ok(pdu);
            }
            self.flush()?;
            let count = self.stream.read(&mut self.buffer)?;
            ensure!(count > 0, "the target has closed the connection");
            self.input.extend_from_slice(&self.buffer[..count]);
        }
    }
}
