//! How a joining node proves root's password on a port without TLS, without sending the password.
//!
//! The member has only the password's bcrypt hash, and names that hash's cost and salt. The node
//! computes the same hash, and signs its request with it. A recorded proof is useless to another
//! host, because it names the node's id and address.

use bcrypt::HashParts;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The length of the digest that ends a bcrypt hash in text form.
const DIGEST_CHARS: usize = 31;

/// What a proof permits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Permit<'a> {
    pub(crate) id: u64,
    pub(crate) address: &'a str,
    /// The member that the node replaces, or 0.
    pub(crate) replaces: u64,
}

impl Permit<'_> {
    fn signed_with(self, hash: &HashParts) -> Hmac<Sha256> {
        // Sign with the digest alone, because etcd's hashes name another version of bcrypt.
        let hash = hash.to_string();
        let digest = &hash.as_bytes()[hash.len() - DIGEST_CHARS..];
        let Self { id, address, replaces } = self;
        let mac = Hmac::<Sha256>::new_from_slice(digest).expect("a key may have any length");
        mac.chain_update(format!("raft-node join {id} {replaces} {address}"))
    }

    /// The proof for a member that has sent `challenge`. `None` if the challenge is malformed. This
    /// takes as long as a login.
    pub(crate) fn proof(self, password: &str, challenge: &str) -> Option<Vec<u8>> {
        let challenge: HashParts = challenge.parse().ok()?;
        let hash = bcrypt::hash_with_salt(password, challenge.get_cost(), challenge.get_salt_raw());
        Some(self.signed_with(&hash.ok()?).finalize().into_bytes().to_vec())
    }

    /// Whether `proof` was made with the password that has this `hash`.
    pub(super) fn is_proved(self, hash: &HashParts, proof: &[u8]) -> bool {
        self.signed_with(hash).verify_slice(proof).is_ok()
    }
}

/// The cost and the salt of `hash`, as a hash whose digest is zero.
pub(super) fn challenge(hash: &HashParts) -> String {
    let hash = hash.to_string();
    hash[..hash.len() - DIGEST_CHARS].to_owned() + &".".repeat(DIGEST_CHARS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_holds_only_for_the_right_password_and_the_same_request() {
        let stored = bcrypt::hash_with_result("right", 4).unwrap();
        let of_etcd: HashParts = stored.format_for_version(bcrypt::Version::TwoA).parse().unwrap();
        let permit = Permit { id: 4, address: "node4:5001", replaces: 0 };
        for (password, request, is_proved) in [
            ("right", permit, true),
            ("wrong", permit, false),
            ("right", Permit { id: 5, ..permit }, false),
            ("right", Permit { address: "other:5001", ..permit }, false),
            ("right", Permit { replaces: 2, ..permit }, false),
        ] {
            for hash in [&stored, &of_etcd] {
                let proof = permit.proof(password, &challenge(hash)).unwrap();
                assert_eq!(request.is_proved(hash, &proof), is_proved, "{password} {request:?}");
            }
        }
    }

    #[test]
    fn challenge_does_not_suffice_for_a_proof() {
        let stored = bcrypt::hash_with_result("right", 4).unwrap();
        let permit = Permit { id: 4, address: "node4:5001", replaces: 0 };
        let forged = permit.signed_with(&challenge(&stored).parse().unwrap()).finalize();
        assert!(!permit.is_proved(&stored, &forged.into_bytes()));
        assert_eq!(permit.proof("right", ""), None);
    }
}
