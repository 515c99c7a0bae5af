//! Commands, completions and status codes.

pub use crate::page::Fields;

use crate::limits::SECTOR_BYTES;

/// Opcodes. An odd one has data from the host.
pub mod opcode {
    pub const FLUSH: u8 = 0x00;
    pub const WRITE: u8 = 0x01;
    pub const READ: u8 = 0x02;
    pub const COMPARE: u8 = 0x05;
    pub const WRITE_ZEROES: u8 = 0x08;
    pub const DATASET_MANAGEMENT: u8 = 0x09;
    pub const RESERVATION_REGISTER: u8 = 0x0d;
    pub const RESERVATION_REPORT: u8 = 0x0e;
    pub const RESERVATION_ACQUIRE: u8 = 0x11;
    pub const RESERVATION_RELEASE: u8 = 0x15;

    // On the admin queue.
    pub const GET_LOG_PAGE: u8 = 0x02;
    pub const IDENTIFY: u8 = 0x06;
    pub const ABORT: u8 = 0x08;
    pub const SET_FEATURES: u8 = 0x09;
    pub const GET_FEATURES: u8 = 0x0a;
    pub const EVENT_REQUEST: u8 = 0x0c;
    pub const KEEP_ALIVE: u8 = 0x18;

    /// On every queue. Byte 4 has one of the following types.
    pub const FABRICS: u8 = 0x7f;
    pub const PROPERTY_SET: u8 = 0x00;
    pub const CONNECT: u8 = 0x01;
    pub const PROPERTY_GET: u8 = 0x04;
    pub const AUTH_SEND: u8 = 0x05;
    pub const AUTH_RECEIVE: u8 = 0x06;
}

/// The data of the command follows it in its capsule.
pub const DATA_IN_CAPSULE: u8 = 0x01;
/// The data travels in PDUs of its own.
pub const DATA_IN_TRANSPORT: u8 = 0x5a;
/// The marks of the two halves of a fused pair.
pub const FUSED_FIRST: u8 = 1;
pub const FUSED_SECOND: u8 = 2;

/// An entry of a submission queue. Any 64 bytes are one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command(pub [u8; 64]);

impl Command {
    pub fn opcode(&self) -> u8 {
        self.0[0]
    }

    /// 0, [`FUSED_FIRST`] or [`FUSED_SECOND`].
    pub fn fused(&self) -> u8 {
        self.0[1] & 3
    }

    /// The host's id for it, unique in its queue.
    pub fn id(&self) -> u16 {
        self.0.u16_at(2)
    }

    pub fn nsid(&self) -> u32 {
        self.0.u32_at(4)
    }

    /// The type of a fabrics command.
    pub fn fabrics_type(&self) -> Option<u8> {
        (self.opcode() == opcode::FABRICS).then_some(self.0[4])
    }

    /// The length of its data, in either direction.
    pub fn data_bytes(&self) -> usize {
        self.0.u32_at(32) as usize
    }

    /// True if `data` is all its data, as its descriptor announces.
    pub fn has_in_capsule(&self, data: &[u8]) -> bool {
        self.0[39] == DATA_IN_CAPSULE && self.0.u64_at(24) == 0 && data.len() == self.data_bytes()
    }

    pub(crate) fn with_data_in_capsule(mut self) -> Self {
        self.0[24..32].fill(0);
        self.0[39] = DATA_IN_CAPSULE;
        self
    }

    pub fn uses_transport(&self) -> bool {
        self.0[39] == DATA_IN_TRANSPORT
    }

    /// Command dword 10 to 15.
    pub fn dword(&self, number: usize) -> u32 {
        self.0.u32_at(4 * number)
    }

    /// The offset and length of a read or write, in bytes. An offset that overflows is beyond every volume.
    pub fn range(&self) -> (u64, u64) {
        (self.0.u64_at(40).saturating_mul(SECTOR_BYTES), (u64::from(self.0.u16_at(48)) + 1) * SECTOR_BYTES)
    }
}

/// A status code with its type, and the bit "do not retry".
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Status(pub u16);

const FINAL: u16 = 0x4000;

impl Status {
    pub const SUCCESS: Self = Self(0);
    pub const INVALID_OPCODE: Self = Self(0x01 | FINAL);
    pub const INVALID_FIELD: Self = Self(0x02 | FINAL);
    pub const INTERNAL_ERROR: Self = Self(0x06);
    pub const FUSED_FAILED: Self = Self(0x09 | FINAL);
    pub const FUSED_MISSING: Self = Self(0x0a);
    pub const INVALID_NAMESPACE: Self = Self(0x0b | FINAL);
    pub const OUT_OF_SEQUENCE: Self = Self(0x0c | FINAL);
    pub const INVALID_DATA_LENGTH: Self = Self(0x0f | FINAL);
    pub const NOT_ATOMIC: Self = Self(0x14 | FINAL);
    pub const WRITE_PROTECTED: Self = Self(0x20 | FINAL);
    /// A data digest was wrong.
    pub const TRANSPORT_ERROR: Self = Self(0x22);
    pub const OUT_OF_RANGE: Self = Self(0x80 | FINAL);
    pub const CAPACITY_EXCEEDED: Self = Self(0x81 | FINAL);
    pub const RESERVATION_CONFLICT: Self = Self(0x83 | FINAL);
    pub const TOO_MANY_EVENT_REQUESTS: Self = Self(0x105 | FINAL);
    pub const INVALID_LOG_PAGE: Self = Self(0x109 | FINAL);
    pub const INCOMPATIBLE_FORMAT: Self = Self(0x180 | FINAL);
    /// Linux gives a controller up for good after a final refusal of Connect. What may pass gets this one.
    pub const BUSY: Self = Self(0x181);
    pub const INVALID_PARAMETER: Self = Self(0x182 | FINAL);
    pub const INVALID_HOST: Self = Self(0x184 | FINAL);
    pub const AUTHENTICATION_REQUIRED: Self = Self(0x191 | FINAL);
    pub const READ_ERROR: Self = Self(0x281 | FINAL);
    pub const COMPARE_FAILED: Self = Self(0x285 | FINAL);
    /// The outcome is unknown. The host sends the command again, over any path.
    pub const PATH_ERROR: Self = Self(0x300);
    /// As [`Self::PATH_ERROR`], and the host avoids this path until the ANA log admits it.
    pub const INACCESSIBLE: Self = Self(0x302);

    pub fn is_path_error(self) -> bool {
        self.0 & 0x700 == 0x300
    }
}

impl std::fmt::Debug for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Status({:#x})", self.0)
    }
}

/// An entry of a completion queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    pub result: u64,
    /// How far the submission queue is read.
    pub head: u16,
    pub queue: u16,
    pub id: u16,
    pub status: Status,
}

/// How well a path leads to a namespace: asymmetric namespace access (ANA).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnaState {
    Optimized = 1,
    /// It works, but its first command costs a take-over.
    NonOptimized = 2,
    Inaccessible = 3,
}

/// Log pages.
pub mod log {
    pub const ERRORS: u8 = 0x01;
    pub const HEALTH: u8 = 0x02;
    pub const FIRMWARE: u8 = 0x03;
    pub const CHANGED_NAMESPACES: u8 = 0x04;
    pub const EFFECTS: u8 = 0x05;
    pub const ANA: u8 = 0x0c;
    pub const DISCOVERY: u8 = 0x70;
    pub const RESERVATIONS: u8 = 0x80;
}

/// Features.
pub mod feature {
    pub const ARBITRATION: u8 = 0x01;
    pub const POWER: u8 = 0x02;
    pub const TEMPERATURE: u8 = 0x04;
    pub const ERROR_RECOVERY: u8 = 0x05;
    pub const WRITE_CACHE: u8 = 0x06;
    pub const QUEUES: u8 = 0x07;
    pub const WRITE_ATOMICITY: u8 = 0x0a;
    pub const EVENTS: u8 = 0x0b;
    pub const KEEP_ALIVE: u8 = 0x0f;
    pub const HOST_ID: u8 = 0x81;
    pub const RESERVATION_MASK: u8 = 0x82;
    pub const RESERVATION_PERSISTENCE: u8 = 0x83;
}

/// The offsets of properties.
pub mod property {
    pub const CAPABILITIES: u32 = 0x00;
    pub const VERSION: u32 = 0x08;
    pub const CONFIGURATION: u32 = 0x14;
    pub const STATUS: u32 = 0x1c;
}
