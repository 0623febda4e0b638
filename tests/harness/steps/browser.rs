//! A headless browser with one page, driven over `WebDriver`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::{eventually, free_port, http};

/// Chromium without its user interface, which starts in a third of the CPU time.
const BROWSER: &str = "/usr/bin/chromium-headless-shell";

pub struct Browser {
    driver: Child,
    addr: String,
    session: String,
    downloads: TempDir,
}

impl Browser {
    pub async fn start() -> Self {
        assert!(fs::exists(BROWSER).is_ok_and(|exists| exists), "install the package of {BROWSER}");
        let port = free_port();
        let mut driver = Command::new("chromedriver");
        driver.arg(format!("--port={port}")).stdout(Stdio::null()).stderr(Stdio::null());
        // Use a new process group, so that `drop` can kill the driver together with its browser.
        let driver = driver.process_group(0).spawn().expect("chromedriver is installed");
        let addr = format!("127.0.0.1:{port}");
        eventually("chromedriver", async || {
            TcpStream::connect(&addr).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
        let downloads = TempDir::new().expect("a temporary directory");
        let options = json!({
            "binary": BROWSER,
            "args": ["--no-sandbox", "--disable-gpu", "--window-size=1200,900"],
        });
        let mut browser = Self { driver, addr, session: String::new(), downloads };
        let wanted = json!({"browserName": "chrome", "goog:chromeOptions": options});
        let made = browser.post("", &json!({"capabilities": {"alwaysMatch": wanted}})).await;
        browser.session = format!("/{}", made["sessionId"].as_str().expect("a session"));
        let params = json!({"behavior": "allow", "downloadPath": browser.downloads.path()});
        let allow = json!({"cmd": "Browser.setDownloadBehavior", "params": params});
        browser.post("/goog/cdp/execute", &allow).await;
        browser
    }

    async fn try_post(&self, command: &str, body: &Value) -> Result<Value, String> {
        let path = format!("/session{}{command}", self.session);
        let answer = http::post(&self.addr, &path, &body.to_string()).await;
        if answer.status != 200 {
            return Err(answer.body);
        }
        let mut answer: Value = serde_json::from_str(&answer.body).expect("JSON");
        Ok(answer["value"].take())
    }

    async fn post(&self, command: &str, body: &Value) -> Value {
        self.try_post(command, body).await.unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    /// The content of the downloaded file with this extension.
    pub async fn downloaded(&self, extension: &str) -> Vec<u8> {
        eventually("the download", async || {
            let files = fs::read_dir(&self.downloads).expect("a directory").flatten();
            let mut paths = files.map(|file| file.path());
            let path = paths.find(|path| path.extension().is_some_and(|end| end == extension));
            fs::read(path.ok_or("no file")?).map_err(|error| error.to_string())
        })
        .await
    }

    /// Returns the browser's log since the previous call.
    async fn take_log(&self) -> String {
        self.post("/se/log", &json!({"type": "browser"})).await.to_string()
    }

    /// Navigates, and reloads the page if a network change has aborted one of its requests.
    /// Chromium aborts even loopback requests when the machine gets or loses an address, which
    /// happens whenever a container starts or stops.
    async fn navigate(&self, command: &str, body: &Value) {
        const ABORTED: &str = "net::ERR_NETWORK_CHANGED";
        const RELOADS_MAX: usize = 20;
        self.take_log().await;
        let mut outcome = self.try_post(command, body).await;
        for _ in 0..RELOADS_MAX {
            match outcome {
                Err(error) => assert!(error.contains(ABORTED), "{command}: {error}"),
                Ok(_) if self.take_log().await.contains(ABORTED) => {}
                Ok(_) => return,
            }
            outcome = self.try_post("/refresh", &json!({})).await;
        }
        panic!("the machine's network has changed during {RELOADS_MAX} loads of the page");
    }

    pub async fn reload(&self) {
        self.navigate("/refresh", &json!({})).await;
    }

    /// Opens `place`, such as `keys?prefix=a`, in the console of the member at `addr`.
    pub async fn open(&self, addr: &str, place: &str) {
        self.navigate("/url", &json!({"url": format!("http://{addr}/#/{place}")})).await;
    }

    pub async fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({"script": script, "args": []})).await
    }

    /// Waits until `script` returns true. Errors are retried, since scripts fail while a page
    /// loads.
    pub async fn until(&self, script: &str, args: &[&str]) {
        eventually(&format!("{script} with {args:?}"), async || {
            let call = json!({"script": script, "args": args});
            if self.try_post("/execute/sync", &call).await? == true {
                return Ok(());
            }
            let text =
                json!({"script": "return document.body.innerText.slice(0, 4000)", "args": []});
            Err(self.try_post("/execute/sync", &text).await?.to_string())
        })
        .await;
    }

    /// Waits until an element that `selector` finds has `text` in it.
    pub async fn shows(&self, selector: &str, text: &str) {
        let script = "return [...document.querySelectorAll(arguments[0])].some((element) => \
            (element.innerText ?? element.ariaLabel).includes(arguments[1]))";
        self.until(script, &[selector, text]).await;
    }

    /// Waits until `selector` finds `count` elements.
    pub async fn counts(&self, selector: &str, count: usize) {
        let script = "return document.querySelectorAll(arguments[0]).length == arguments[1]";
        self.until(script, &[selector, &count.to_string()]).await;
    }

    /// Clicks the control whose name begins with `name`. If a dialog is open, looks only inside it.
    pub async fn press(&self, name: &str) {
        let script = "const scope = document.querySelector('dialog[open]') ?? document; \
            const control = [...scope.querySelectorAll('button:enabled, a, summary')] \
                .find((item) => (item.ariaLabel ?? item.innerText).startsWith(arguments[0])); \
            control?.click(); return Boolean(control)";
        self.until(script, &[name]).await;
    }

    /// Replaces the text of a field.
    pub async fn fill(&self, selector: &str, text: &str) {
        let script = "const field = document.querySelector(arguments[0]); \
            if (!field) return false; \
            field.value = arguments[1]; return field.dispatchEvent(new Event('input'))";
        self.until(script, &[selector, text]).await;
    }

    pub async fn log_in(&self, name: &str, password: &str) {
        self.fill(".login [name=name]", name).await;
        self.fill(".login [name=password]", password).await;
        self.press("Log in").await;
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let group = Pid::from_child(&self.driver);
        let _ = kill_process_group(group, Signal::KILL);
        let _ = self.driver.wait();
    }
}
