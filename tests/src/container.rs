//! Containers run by runc, and a private network between them. Both need root.
//!
//! A container is never in the machine's network namespace, so its programs may listen on all interfaces.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::paths;
use crate::process::{Process, eventually};
use crate::program::run;

/// Time limit for a container to start or stop on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Lifetime of the process that holds a network namespace, in seconds. It is killed earlier, with its test.
const HOLDER_LIFETIME_S: &str = "3600";
/// The last byte of the bridge's address.
const BRIDGE_HOST: usize = 254;

/// Returns whether this process may run containers, and reports a skipped test if it may not.
#[must_use]
pub fn is_permitted() -> bool {
    // SAFETY: geteuid takes no arguments and cannot fail.
    let is_root = unsafe { libc::geteuid() } == 0;
    if !is_root {
        crate::summary::record_skip("containers need root");
    }
    is_root
}

/// Returns the seccomp profile that the Helm chart ships. runc reads the same format.
#[must_use]
pub fn seccomp_profile() -> Value {
    let text = fs::read(paths::repository().join("core/deploy/chart/seccomp.json"));
    serde_json::from_slice(&text.expect("the chart has a profile")).expect("the profile is JSON")
}

/// Returns a bind mount for a container's configuration.
#[must_use]
pub fn bind(source: &Path, destination: &str, is_read_only: bool) -> Value {
    let options = ["bind", if is_read_only { "ro" } else { "rw" }];
    json!({ "type": "bind", "source": source, "destination": destination, "options": options })
}

/// A running container, which is deleted when dropped.
#[derive(Debug)]
pub struct Container {
    runc: Process,
    id: String,
    bundle: PathBuf,
}

impl Container {
    /// Writes `config`, an OCI runtime configuration, into the directory `bundle` and starts the container.
    #[must_use]
    pub fn start(bundle: &Path, config: &Value) -> Self {
        let mut container = Self::spawn(bundle, config);
        container.wait_until("the container runs", |_| bundle.join("pid").exists());
        container
    }

    /// Like [`Self::start`], but waits for the container to exit. Returns whether it has succeeded, and its output.
    #[must_use]
    pub fn run(bundle: &Path, config: &Value) -> (bool, String) {
        let mut container = Self::spawn(bundle, config);
        (container.runc.wait(TIMEOUT).is_some_and(|status| status.success()), container.log())
    }

    fn spawn(bundle: &Path, config: &Value) -> Self {
        let namespaces = config["linux"]["namespaces"].as_array().expect("the container has namespaces");
        assert!(namespaces.iter().any(|namespace| namespace["type"] == "network"), "{namespaces:?}");
        fs::write(bundle.join("config.json"), config.to_string()).expect("the file can be written");
        // runc names the container's cgroups after the id, so it must be unique on the machine.
        let id = format!("chronik-test-{:016x}", rand::random::<u64>());
        let mut command = runc(bundle);
        command.args(["run", "--pid-file", "pid", &id]);
        let runc = Process::start("runc", &mut command, &bundle.join("log"));
        let runc = runc.expect("runc starts: tests/run-ignored installs it");
        Self { runc, id, bundle: bundle.to_owned() }
    }

    /// Waits until `condition` returns true. Panics with the container's output if it exits or the time is up.
    pub fn wait_until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        let is_met = crate::process::poll_until(TIMEOUT, || {
            assert_eq!(self.runc.exit_status(), None, "waiting until {what}:\n{}", self.log());
            condition(self)
        });
        assert!(is_met, "timed out waiting until {what}:\n{}", self.log());
    }

    /// Returns a command that runs `arguments` in the container, as the container's user.
    #[must_use]
    pub fn exec(&self, arguments: &[&str]) -> Command {
        let mut command = runc(&self.bundle);
        command.args(["exec", &self.id]).args(arguments).stdin(Stdio::null());
        command
    }

    /// Returns the output of the container's process so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.bundle.join("log")).expect("the log can be read")
    }

    /// Sends `signal` to the container's process, and asserts that it exits successfully.
    pub fn stop(&mut self, signal: &str) {
        // A node that was removed from its cluster has stopped by itself.
        drop(runc(&self.bundle).args(["kill", &self.id, signal]).output());
        let (status, log) = (self.runc.wait(TIMEOUT), self.log());
        assert!(status.is_some_and(|status| status.success()), "the container ended with {status:?}:\n{log}");
        assert!(!log.contains("panicked"), "{log}");
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // Killing runc would leave the container running.
        if self.runc.exit_status().is_none() {
            drop(runc(&self.bundle).args(["delete", "--force", &self.id]).output());
        }
    }
}

fn runc(bundle: &Path) -> Command {
    let mut command = Command::new("runc");
    command.current_dir(bundle).arg("--root").arg(bundle.join("state"));
    command
}

/// A network namespace, which exists until this value and the containers in it are dropped.
#[derive(Debug)]
pub struct Namespace {
    holder: Process,
}

impl Namespace {
    fn new() -> Self {
        let mut command = Command::new("unshare");
        let holder = Process::spawn("unshare", command.args(["--net", "sleep", HOLDER_LIFETIME_S]));
        let namespace = Self { holder: holder.expect("unshare starts") };
        // ORDER: until the holder has left the machine's namespace, `ip` would configure the machine.
        let own_namespace = fs::read_link("/proc/self/ns/net").expect("the test has a network namespace");
        eventually("the network namespace exists", TIMEOUT, || {
            fs::read_link(namespace.path()).is_ok_and(|other| other != own_namespace)
        });
        namespace
    }

    /// Creates a namespace with a bridge, which is connected to nothing but the hosts that are added to it.
    #[must_use]
    pub fn bridge() -> Self {
        let bridge = Self::new();
        bridge.ip("link add hub up type bridge");
        bridge.ip(&format!("address add {}/24 dev hub", Self::address(BRIDGE_HOST)));
        bridge
    }

    /// Creates a namespace that is connected to this bridge, and has the [address](Self::address) of `host`.
    #[must_use]
    pub fn add_host(&self, host: usize) -> Self {
        let namespace = Self::new();
        let id = namespace.holder.id();
        self.ip(&format!("link add v{id} up master hub type veth peer name eth0 netns {id}"));
        namespace.ip(&format!("address add {}/24 dev eth0", Self::address(host)));
        // A host that is created again keeps its hardware address, which the others have cached.
        namespace.ip(&format!("link set eth0 address 02:00:00:00:00:{host:02x} up"));
        namespace.ip("link set lo up");
        namespace
    }

    /// Returns the IP address of a host. Hosts are counted from 1.
    #[must_use]
    pub fn address(host: usize) -> String {
        format!("10.78.0.{host}")
    }

    /// Returns the path by which a container joins the namespace.
    #[must_use]
    pub fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.id())
    }

    /// Returns a command that runs one of the machine's programs in the namespace.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path())).arg(program);
        command
    }

    fn ip(&self, line: &str) {
        run(&format!("ip {line}"), self.command("ip").args(line.split(' ')));
    }
}
