//! Compares the requests of several users while users, roles and permissions keep changing.
//!
//! These are not compared:
//!
//! - `Maintenance`, whose refusals have other texts in etcd 3.5 than in 3.6;
//! - `AuthStatus`, which only administrators may call in 3.5;
//! - the role `root`, which has a permission since 3.6;
//! - watches that lose their permission, which raft-node cancels.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::Pair;
use crate::generate::Generator;

const USERS: [&str; 3] = ["root", "ann", "bob"];
const ROLES: [&str; 2] = ["r", "s"];
const KEYS: [&str; 8] = ["a", "ab", "b", "b/1", "b/2", "c", "d", "e"];
const KINDS: [&str; 3] = ["READ", "WRITE", "READWRITE"];

/// A user, with its tokens for both servers.
#[derive(Clone)]
struct Login {
    user: &'static str,
    tokens: [Option<String>; 2],
}

struct Users {
    rng: StdRng,
    passwords: [String; 3],
    logins: Vec<Login>,
}

/// Sends `requests` requests to both servers.
pub async fn compare(pair: &mut Pair, mut rng: StdRng, requests: usize) {
    let mut generator = Generator::new(StdRng::from_rng(&mut rng));
    let passwords = USERS.map(str::to_owned);
    let mut users = Users { rng, passwords, logins: Vec::new() };
    for user in USERS {
        pair.send("auth/user/add", &json!({"name": user, "password": user}).to_string()).await;
    }
    pair.send("auth/user/grant", &json!({"user": "root", "role": "root"}).to_string()).await;
    for role in ROLES {
        pair.send("auth/role/add", &json!({"name": role}).to_string()).await;
        pair.send("auth/role/grant", &users.grant(role).to_string()).await;
    }
    for (user, role) in [("ann", "r"), ("bob", "s")] {
        pair.send("auth/user/grant", &json!({"user": user, "role": role}).to_string()).await;
    }
    pair.send("auth/enable", "{}").await;
    for place in 0..USERS.len() {
        users.login(pair, place).await;
    }
    for _ in 0..requests {
        match users.below(20) {
            0 => {
                let place = users.below(USERS.len());
                users.login(pair, place).await;
            }
            1..6 => users.administer(pair).await,
            _ => {
                users.become_anybody(pair);
                let (path, body) = generator.request();
                let answer = pair.send(path, &body.to_string()).await;
                generator.learn(&answer.body);
            }
        }
    }
}

fn token(body: &str) -> Option<String> {
    let body: Value = serde_json::from_str(body).expect("JSON");
    body["token"].as_str().map(str::to_owned)
}

impl Users {
    fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    fn one_of<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    /// Sends the next requests as this user, or anonymously.
    fn become_user(pair: &mut Pair, login: Option<&Login>) {
        let tokens = login.map_or([None, None], |login| login.tokens.clone());
        [pair.theirs.token, pair.ours.token] = tokens;
    }

    /// Picks a random identity for the next requests: a user, no user, or an invalid token.
    fn become_anybody(&mut self, pair: &mut Pair) {
        match self.below(10) {
            0 => Self::become_user(pair, None),
            1 => {
                let bad = || Some("none".to_owned());
                let login = Login { user: "none", tokens: [bad(), bad()] };
                Self::become_user(pair, Some(&login));
            }
            _ => {
                let place = self.below(self.logins.len());
                Self::become_user(pair, Some(&self.logins[place]));
            }
        }
    }

    async fn login(&mut self, pair: &mut Pair, place: usize) {
        Self::become_user(pair, None);
        let (user, password) = (USERS[place], self.passwords[place].clone());
        let body = json!({"name": user, "password": password}).to_string();
        let theirs = pair.theirs.post("auth/authenticate", &body).await;
        let ours = pair.ours.post("auth/authenticate", &body).await;
        assert_eq!(theirs.status, ours.status, "{body}: {} {}", theirs.body, ours.body);
        let tokens = [token(&theirs.body), token(&ours.body)];
        if tokens[0].is_some() {
            self.logins.retain(|login| login.user != user);
            self.logins.push(Login { user, tokens });
        }
    }

    fn key(&mut self) -> Value {
        BASE64_STANDARD.encode(self.one_of(&KEYS)).into()
    }

    fn grant(&mut self, role: &str) -> Value {
        let (key, kind) = (self.key(), self.one_of(&KINDS));
        let range_end = match self.below(4) {
            0 => json!("AA=="),
            1 => json!(""),
            _ => self.key(),
        };
        json!({"name": role, "perm": {"permType": kind, "key": key, "range_end": range_end}})
    }

    /// Sends an administrative request, mostly as the root user.
    async fn administer(&mut self, pair: &mut Pair) {
        if self.below(4) == 0 {
            self.become_anybody(pair);
        } else {
            let root = self.logins.iter().find(|login| login.user == "root").cloned();
            Self::become_user(pair, root.as_ref());
        }
        let place = 1 + self.below(USERS.len() - 1);
        let role = self.one_of(&ROLES);
        let user = USERS[place];
        let (path, body) = match self.below(20) {
            0 => ("auth/user/add", json!({"name": user, "password": self.passwords[place]})),
            1 => ("auth/user/delete", json!({"name": user})),
            2 => ("auth/user/delete", json!({"name": "root"})),
            3 => ("auth/user/get", json!({"name": user})),
            4 => ("auth/user/list", json!({})),
            5 => {
                let password = format!("{user}{}", self.below(3));
                let body = json!({"name": user, "password": password});
                let answer = pair.send("auth/user/changepw", &body.to_string()).await;
                if answer.status == 200 {
                    self.passwords[place] = password;
                }
                return;
            }
            6..9 => ("auth/user/grant", json!({"user": user, "role": role})),
            9 => ("auth/user/revoke", json!({"name": user, "role": role})),
            10 => ("auth/role/add", json!({"name": role})),
            11 => ("auth/role/delete", json!({"role": role})),
            12 => ("auth/role/get", json!({"role": role})),
            13 => ("auth/role/list", json!({})),
            14 => {
                let (key, range_end) = (self.key(), self.key());
                ("auth/role/revoke", json!({"role": role, "key": key, "range_end": range_end}))
            }
            15 => ("auth/enable", json!({})),
            _ => ("auth/role/grant", self.grant(role)),
        };
        pair.send(path, &body.to_string()).await;
    }
}
