//! Generates random requests. They use only a few keys and leases, so that they affect each other.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Map, Value, json};

const KEYS: [&str; 9] = ["a", "ab", "b", "b/1", "b/2", "c", "d", "\0", "z\u{ff}"];
const VALUES: [&str; 5] = ["", "v", "w", "10", "9"];
const LEASES: [i64; 4] = [7, 8, 9, -3];
/// The minimum TTL, long enough that no lease expires during a test.
const TTL_S_MIN: i64 = 10_000;

/// Generates requests from a seed and from earlier responses.
pub struct Generator {
    rng: StdRng,
    revision: i64,
}

fn base64(text: &str) -> Value {
    BASE64_STANDARD.encode(text).into()
}

impl Generator {
    pub fn new(rng: StdRng) -> Self {
        Self { rng, revision: 1 }
    }

    /// Takes the revision from a response, so that later requests use realistic revisions.
    pub fn learn(&mut self, body: &str) {
        let answer: Value = serde_json::from_str(body).unwrap_or_default();
        let revision = answer["header"]["revision"].as_str().and_then(|text| text.parse().ok());
        self.revision = revision.unwrap_or(self.revision);
    }

    /// The next request.
    pub fn request(&mut self) -> (&'static str, Value) {
        match self.below(100) {
            0..25 => ("kv/put", self.put()),
            25..50 => ("kv/range", self.range()),
            50..58 => ("kv/deleterange", self.delete()),
            58..82 => ("kv/txn", self.txn(2)),
            82..84 => ("kv/compaction", self.compaction()),
            84..90 => ("lease/grant", self.grant()),
            90..93 => ("lease/revoke", json!({"ID": self.lease()})),
            93..97 => ("lease/timetolive", self.time_to_live()),
            97 => ("lease/leases", json!({})),
            98 => ("lease/keepalive", json!({"ID": self.lease()})),
            _ => ("maintenance/hash_is_no_path", json!({})),
        }
    }

    /// A random `i64` in `0..bound`.
    fn small(&mut self, bound: i64) -> i64 {
        self.rng.random_range(0..bound)
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    fn chance(&mut self, one_in: usize) -> bool {
        self.below(one_in) == 0
    }

    fn one_of<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    pub fn key(&mut self) -> &'static str {
        self.one_of(&KEYS)
    }

    fn lease(&mut self) -> i64 {
        self.one_of(&LEASES)
    }

    pub fn revision(&mut self) -> i64 {
        let back = self.small(12);
        (self.revision + 1 - back).max(-1)
    }

    fn number(&mut self) -> Value {
        let number = self.small(4);
        // The gateway accepts an integer as a JSON number or as a string.
        if self.chance(2) { number.into() } else { number.to_string().into() }
    }

    /// Sets `name` in `fields` with a probability of 1/`one_in`.
    fn sometimes(
        &mut self,
        fields: &mut Map<String, Value>,
        name: &str,
        one_in: usize,
        value: impl FnOnce(&mut Self) -> Value,
    ) {
        if self.chance(one_in) {
            let value = value(self);
            fields.insert(name.to_owned(), value);
        }
    }

    pub fn keys(&mut self) -> Map<String, Value> {
        let mut fields = Map::new();
        fields.insert("key".to_owned(), base64(self.key()));
        self.sometimes(&mut fields, "range_end", 2, |this| {
            let end = this.one_of(&["\0", "c", "b0", "zz", "a", "b/2"]);
            base64(end)
        });
        fields
    }

    fn put(&mut self) -> Value {
        let mut fields = Map::new();
        fields.insert("key".to_owned(), base64(self.key()));
        self.sometimes(&mut fields, "ignore_value", 8, |_| true.into());
        let ignores = fields.contains_key("ignore_value");
        if !ignores || self.chance(5) {
            let value = self.one_of(&VALUES);
            fields.insert("value".to_owned(), base64(value));
        }
        self.sometimes(&mut fields, "prev_kv", 3, |_| true.into());
        self.sometimes(&mut fields, "ignore_lease", 8, |_| true.into());
        self.sometimes(&mut fields, "lease", 5, |this| this.lease().into());
        fields.into()
    }

    fn range(&mut self) -> Value {
        let mut fields = self.keys();
        self.sometimes(&mut fields, "revision", 3, |this| this.revision().into());
        self.sometimes(&mut fields, "limit", 3, Self::number);
        self.sometimes(&mut fields, "serializable", 6, |_| true.into());
        self.sometimes(&mut fields, "keys_only", 5, |_| true.into());
        self.sometimes(&mut fields, "count_only", 6, |_| true.into());
        self.sometimes(&mut fields, "sort_order", 3, |this| {
            this.one_of(&["NONE", "ASCEND", "DESCEND"]).into()
        });
        self.sometimes(&mut fields, "sort_target", 3, |this| {
            this.one_of(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"]).into()
        });
        for filter in ["min_mod", "max_mod", "min_create", "max_create"] {
            self.sometimes(&mut fields, &format!("{filter}_revision"), 12, |this| {
                this.revision().max(0).into()
            });
        }
        fields.into()
    }

    fn delete(&mut self) -> Value {
        let mut fields = self.keys();
        self.sometimes(&mut fields, "prev_kv", 2, |_| true.into());
        fields.into()
    }

    /// A deletion whose range has an upper bound. In a transaction, etcd does not detect that a put
    /// overlaps an unbounded deletion (`docs/compatibility.md`).
    fn bounded_delete(&mut self) -> Value {
        loop {
            let delete = self.delete();
            if delete["range_end"] != base64("\0") {
                return delete;
            }
        }
    }

    fn compare(&mut self) -> Value {
        let mut fields = Map::new();
        fields.insert("key".to_owned(), base64(self.key()));
        self.sometimes(&mut fields, "range_end", 6, |_| base64("zz"));
        let result = self.one_of(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]);
        fields.insert("result".to_owned(), result.into());
        let (target, field) = self.one_of(&[
            ("VERSION", "version"),
            ("CREATE", "create_revision"),
            ("MOD", "mod_revision"),
            ("VALUE", "value"),
            ("LEASE", "lease"),
        ]);
        fields.insert("target".to_owned(), target.into());
        let value = match field {
            "value" => base64(self.one_of(&VALUES)),
            "lease" => self.lease().into(),
            "version" => self.number(),
            _ if self.chance(2) => 0.into(),
            _ => self.revision().max(0).into(),
        };
        fields.insert(field.to_owned(), value);
        fields.into()
    }

    fn op(&mut self, depth: usize) -> Value {
        match self.below(if depth > 0 { 8 } else { 7 }) {
            0..3 => json!({"request_put": self.put()}),
            3..6 => json!({"request_range": self.range()}),
            6 => json!({"request_delete_range": self.bounded_delete()}),
            _ => json!({"request_txn": self.txn(depth - 1)}),
        }
    }

    fn txn(&mut self, depth: usize) -> Value {
        let [compares, success, failure] = [3, 4, 3].map(|bound| self.below(bound));
        json!({
            "compare": (0..compares).map(|_| self.compare()).collect::<Vec<_>>(),
            "success": (0..success).map(|_| self.op(depth)).collect::<Vec<_>>(),
            "failure": (0..failure).map(|_| self.op(depth)).collect::<Vec<_>>(),
        })
    }

    fn compaction(&mut self) -> Value {
        let mut fields = Map::new();
        let back = self.small(20);
        fields.insert("revision".to_owned(), (self.revision - back).to_string().into());
        self.sometimes(&mut fields, "physical", 2, |_| true.into());
        fields.into()
    }

    fn grant(&mut self) -> Value {
        let ttl_s = TTL_S_MIN + self.small(100);
        json!({"ID": self.lease().to_string(), "TTL": ttl_s})
    }

    fn time_to_live(&mut self) -> Value {
        json!({"ID": self.lease(), "keys": self.chance(2)})
    }
}
