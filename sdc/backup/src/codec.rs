//! One object: its name, compression, encryption.
//!
//! ```text
//! without a key   method 1 | content            method 0: as it is; 1: its length 4, little-endian, and LZ4
//! with a key      nonce 32 | tag 32 | the same under AEGIS-256
//! ```

use std::fs::File;
use std::path::Path;

use aegis::aegis256::Aegis256;
use anyhow::{Context, bail, ensure};
use blake3::Hash;
use mdm_net::clock::random;
use mdm_net::small_file;

/// No content is longer. That of the largest volume's list of lists has half of this.
pub(crate) const CONTENT_BYTES_MAX: usize = 16 << 20;
/// A shorter key is one that somebody has typed, and can be guessed.
const KEY_BYTES_MIN: usize = 32;
/// What the keys of names and of contents are derived for.
const PURPOSES: [&str; 2] = ["Ashlar backups 1: names", "Ashlar backups 1: contents"];

const STORED: u8 = 0;
const LZ4: u8 = 1;

const NONCE_BYTES: usize = 32;
const TAG_BYTES: usize = 32;

/// How the objects of a target are written.
#[derive(Clone)]
pub struct Codec {
    keys: Option<Keys>,
}

/// Derived from the user's key. Object names have their own key: a plain hash would reveal that a backup holds some known content.
#[derive(Clone)]
struct Keys {
    names: [u8; 32],
    contents: [u8; 32],
}

impl Codec {
    /// With the bytes of a key, or without encryption.
    pub fn new(key: Option<&[u8]>) -> anyhow::Result<Self> {
        let Some(key) = key else { return Ok(Self { keys: None }) };
        ensure!(
            key.len() >= KEY_BYTES_MIN,
            "the key has only {} bytes: at least {KEY_BYTES_MIN} are needed",
            key.len()
        );
        let [names, contents] = PURPOSES.map(|purpose| blake3::derive_key(purpose, key));
        Ok(Self { keys: Some(Keys { names, contents }) })
    }

    /// With the key in a file. Stores exist whose key is a large file, so a regular file may have any length.
    pub fn with_key_file(path: &Path) -> anyhow::Result<Self> {
        let unreadable = || format!("cannot read {}", path.display());
        if std::fs::metadata(path).with_context(unreadable)?.len() <= small_file::BYTES_MAX {
            return Self::new(Some(&small_file::read(path).with_context(unreadable)?));
        }
        let derived = |purpose| -> std::io::Result<[u8; 32]> {
            Ok(blake3::Hasher::new_derive_key(purpose).update_reader(File::open(path)?)?.finalize().into())
        };
        let [names, contents] = PURPOSES.map(|purpose| derived(purpose).with_context(unreadable));
        Ok(Self { keys: Some(Keys { names: names?, contents: contents? }) })
    }

    /// What another process needs to use the same key. It is as secret as the key.
    pub fn derived_keys(&self) -> Option<[[u8; 32]; 2]> {
        self.keys.as_ref().map(|keys| [keys.names, keys.contents])
    }

    /// The codec that has these [`Self::derived_keys`].
    pub fn with_derived_keys(keys: Option<[[u8; 32]; 2]>) -> Self {
        Self { keys: keys.map(|[names, contents]| Keys { names, contents }) }
    }

    /// True if contents are encrypted.
    pub fn encrypts(&self) -> bool {
        self.keys.is_some()
    }

    /// The name of a content.
    pub fn name(&self, content: &[u8]) -> Hash {
        match &self.keys {
            Some(keys) => blake3::keyed_hash(&keys.names, content),
            None => blake3::hash(content),
        }
    }

    /// A content as it is stored.
    pub fn encode(&self, content: &[u8]) -> anyhow::Result<Vec<u8>> {
        let compressed = lz4_flex::block::compress_prepend_size(content);
        let (method, body) = if compressed.len() < content.len() { (LZ4, &compressed[..]) } else { (STORED, content) };
        let plain = [&[method], body].concat();
        let Some(keys) = &self.keys else { return Ok(plain) };
        let nonce: [u8; NONCE_BYTES] = random()?;
        let (sealed, tag) = Aegis256::<TAG_BYTES>::new(&keys.contents, &nonce).encrypt(&plain, &[]);
        Ok([&nonce[..], &tag, &sealed].concat())
    }

    /// The content of what was stored.
    pub fn decode(&self, stored: &[u8]) -> anyhow::Result<Vec<u8>> {
        let opened;
        let plain = match &self.keys {
            None => stored,
            Some(keys) => {
                let short = "the object is truncated";
                let (nonce, rest) = stored.split_first_chunk::<NONCE_BYTES>().context(short)?;
                let (tag, sealed) = rest.split_first_chunk::<TAG_BYTES>().context(short)?;
                let plain = Aegis256::<TAG_BYTES>::new(&keys.contents, nonce).decrypt(sealed, tag, &[]);
                opened = plain.map_err(|_| anyhow::anyhow!("damaged, or encrypted with another key"))?;
                &opened
            }
        };
        match plain.split_first() {
            Some((&STORED, body)) => Ok(body.to_vec()),
            Some((&LZ4, body)) => {
                let length = body.first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize);
                ensure!(length <= CONTENT_BYTES_MAX, "the object claims an invalid length of {length} bytes");
                Ok(lz4_flex::block::decompress_size_prepended(body)?)
            }
            Some((method, _)) => {
                bail!("the object uses compression method {method}, which this release does not support: upgrade scli")
            }
            None => bail!("the object is empty"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_key_file_gives_the_keys_of_its_bytes_and_an_endless_one_is_refused() {
        let (file, key) = (tempfile::NamedTempFile::new().unwrap(), vec![7; small_file::BYTES_MAX as usize + 1]);
        std::fs::write(&file, &key).unwrap();
        assert_eq!(
            Codec::with_key_file(file.path()).unwrap().derived_keys(),
            Codec::new(Some(&key)).unwrap().derived_keys()
        );
        assert!(Codec::with_key_file(Path::new("/dev/zero")).is_err());
    }

    #[test]
    fn contents_return_and_encrypted_ones_only_whole_and_under_their_key() {
        let content = [&[7; 5000][..], b"and an end"].concat();
        let key = Some(&[1; 32][..]);
        for codec in [Codec::new(None).unwrap(), Codec::new(key).unwrap()] {
            let stored = codec.encode(&content).unwrap();
            assert!(stored.len() < 200, "it is compressed: {}", stored.len());
            assert_eq!(codec.decode(&stored).unwrap(), content);
            assert_eq!(codec.decode(&codec.encode(b"").unwrap()).unwrap(), b"");
            assert!(Codec::new(Some(&[2; 32])).unwrap().decode(&stored).is_err());
        }
        let codec = Codec::new(key).unwrap();
        let stored = codec.encode(&content).unwrap();
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(codec.decode(&damaged).is_err(), "bit {bit}");
        }
        assert!(Codec::new(Some(b"a password")).is_err());
    }
}
