//! Chromium on the lab's client, driven by the W3C `WebDriver` protocol.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::lab::background::Background;
use shoal_tests::lab::{CLIENT, Lab};

/// In the client's own network namespace.
const DRIVER: &str = "http://127.0.0.1:9515";

pub struct Browser<'a> {
    lab: &'a Lab,
    /// The path of the session.
    session: String,
    _driver: Background,
}

impl<'a> Browser<'a> {
    pub fn start(lab: &'a Lab) -> Result<Self> {
        let mut driver = Command::new("chromedriver");
        let driver = lab.background(CLIENT, driver.arg("--port=9515").env("HOME", lab.dir()))?;
        driver.line_with("started successfully")?;
        let mut browser = Self { lab, session: "session".into(), _driver: driver };
        let profile = format!("--user-data-dir={}/chromium", lab.dir().display());
        // Chromium has no sandbox for root.
        let args =
            ["--headless", "--no-sandbox", "--disable-gpu", "--window-size=1280,900", &profile];
        let wanted = json!({ "goog:chromeOptions": { "args": args }, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let session =
            browser.call("POST", "", &json!({ "capabilities": { "alwaysMatch": wanted } }))?;
        browser.session += &format!("/{}", session["sessionId"].as_str().context("no session")?);
        Ok(browser)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let (url, body) = (format!("{DRIVER}/{}{path}", self.session), body.to_string());
        let curl =
            ["curl", "-sS", "--noproxy", "*", "-m", "60", "-X", method, "--json", &body, &url];
        let mut response: Value = serde_json::from_str(&self.lab.run(CLIENT, &curl)?)?;
        ensure!(response["value"]["error"].is_null(), "{path}: {}", response["value"]["message"]);
        Ok(response["value"].take())
    }

    pub fn open(&self, url: &str) -> Result<()> {
        self.call("POST", "/url", &json!({ "url": url })).map(drop)
    }

    /// Goes on in a new tab, which shares no session storage with the others.
    pub fn open_in_new_tab(&self, url: &str) -> Result<()> {
        let tab = self.call("POST", "/window/new", &json!({ "type": "tab" }))?;
        self.call("POST", "/window", &json!({ "handle": tab["handle"] }))?;
        self.open(url)
    }

    /// Sets the width of the window, in pixels.
    pub fn resize(&self, width: u32) -> Result<()> {
        self.call("POST", "/window/rect", &json!({ "width": width, "height": 900 })).map(drop)
    }

    pub fn evaluate(&self, expression: &str) -> Result<Value> {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        self.call("POST", "/execute/sync", &script)
    }

    /// What each element of a CSS selector shows.
    pub fn texts(&self, selector: &str) -> Result<Vec<String>> {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        Ok(serde_json::from_value(self.evaluate(&format!("{all}.map((it) => it.textContent)"))?)?)
    }

    /// Types keys into the element that has the focus.
    pub fn press(&self, keys: &str) -> Result<()> {
        let press = |key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        let actions: Value = keys.chars().flat_map(press).collect();
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": actions });
        self.call("POST", "/actions", &json!({ "actions": [keyboard] })).map(drop)
    }

    /// Exceptions, and what the content security policy has blocked, since the last call.
    pub fn errors(&self) -> Result<Value> {
        self.call("POST", "/se/log", &json!({ "type": "browser" }))
    }
}

impl Drop for Browser<'_> {
    fn drop(&mut self) {
        // Chromium would outlive its driver.
        let _ = self.call("DELETE", "", &json!({}));
    }
}
