//! Address tokens let a process prove, on first contact, that it owns a member's peer address. A
//! process with credentials needs that proof only until some peer has dialled it.
//!
//! Each process has a random token. Its calls contain the token, and it calls only the addresses of
//! members. Its responses contain the hash of the token. So a member learns the hash of a peer by
//! dialling it, and recognises the token when the peer calls. Other hosts can learn the hash too.
//! They cannot learn the token unless they can read the traffic to a member's address. QUIC also
//! validates addresses with a token (RFC 9000, §8.1).
//!
//! A member that is called before it knows the hash refuses the call and dials the caller at once.
//! After that, each has the other's hash. After the first contact, the directory id proves the
//! caller's member id (`storage::PeerDirectories`). The token, which changes at every start, then
//! tells the member from a copy of its machine (`transport::occupancy`).

use std::fmt;

use sha2::{Digest, Sha256};
use tonic::metadata::{MetadataMap, MetadataValue};

const TOKEN: &str = "raft-address-token";
const HASH: &str = "raft-address-token-hash";

/// The token of a process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct AddressToken(u128);

/// The hash of a token. The hash is not secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenHash(u128);

impl fmt::Debug for AddressToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AddressToken")
    }
}

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl AddressToken {
    /// Creates a token from `random`, which must be unguessable.
    pub fn new(random: u128) -> Self {
        Self(random)
    }

    /// Returns the first half of the token's SHA-256 hash.
    pub fn hash(self) -> TokenHash {
        let hash: [u8; 32] = Sha256::digest(self.0.to_be_bytes()).into();
        TokenHash(u128::from_be_bytes(*hash.first_chunk().expect("the hash has 32 bytes")))
    }

    /// Adds the token to the metadata of a call.
    pub fn add_to(self, metadata: &mut MetadataMap) {
        insert(metadata, TOKEN, self.0);
    }

    /// The token in the metadata of a call.
    pub fn read(metadata: &MetadataMap) -> Option<Self> {
        read(metadata, TOKEN).map(Self)
    }
}

impl TokenHash {
    /// Adds the hash to the metadata of a response.
    pub fn add_to(self, metadata: &mut MetadataMap) {
        insert(metadata, HASH, self.0);
    }

    /// The hash in the metadata of a response.
    pub fn read(metadata: &MetadataMap) -> Option<Self> {
        read(metadata, HASH).map(Self)
    }
}

fn insert(metadata: &mut MetadataMap, key: &'static str, number: u128) {
    let text = format!("{number:032x}");
    metadata.insert(key, MetadataValue::try_from(text).expect("digits are ASCII"));
}

fn read(metadata: &MetadataMap, key: &str) -> Option<u128> {
    u128::from_str_radix(metadata.get(key)?.to_str().ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_token_in_a_call_hashes_to_the_value_published_in_responses() {
        let token = AddressToken::new(7);
        let (mut call, mut response) = (MetadataMap::new(), MetadataMap::new());
        token.add_to(&mut call);
        token.hash().add_to(&mut response);
        let hash = TokenHash::read(&response).expect("a hash");
        assert_eq!(AddressToken::read(&call).map(AddressToken::hash), Some(hash));
        assert_ne!(AddressToken::new(hash.0).hash(), hash);
        assert_eq!((AddressToken::read(&response), TokenHash::read(&call)), (None, None));
    }
}
