//! A Kubernetes control plane on loopback, for the tests of the Helm chart: etcd, the API server and the
//! StatefulSet controller. There is no scheduler or kubelet; [`pods`] runs the pods instead.
//!
//! Every command gets the test's own kubeconfig and home directory, so it cannot reach any other cluster.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::broker::server_binary;
use crate::process::{Process, free_port, poll_until};
use crate::program::run;
use crate::{paths, toolchain};

pub mod pods;

/// Time limit for the control plane to start or react on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between checks that each start `kubectl`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A working directory in which `helm` and `kubectl` run, and the control plane that they use, if any.
#[derive(Debug)]
pub struct Kubernetes {
    // Declared first, so that the processes end before their directory is removed.
    processes: Vec<Process>,
    directory: tempfile::TempDir,
}

impl Kubernetes {
    /// Creates the directory without a control plane, for `helm lint` and `helm template`. As in the
    /// repository, the chart is at `core/deploy/chart`.
    #[must_use]
    pub fn offline() -> Self {
        let directory = paths::scratch("kubernetes");
        std::os::unix::fs::symlink(paths::repository().join("core"), directory.path().join("core"))
            .expect("the symbolic link can be created");
        Self { processes: Vec::new(), directory }
    }

    /// Starts the control plane, and waits until the API server is ready.
    #[must_use]
    pub fn start() -> Self {
        let mut this = Self::offline();
        let [etcd_client_url, etcd_peer_url] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let (port, token) = (free_port(), format!("{:032x}", rand::random::<u128>()));
        let key = rcgen::KeyPair::generate().expect("a key can be generated");
        this.write("accounts.key", &key.serialize_pem());
        this.write("accounts.pub", &key.public_key_pem());
        this.write("tokens", &format!("{token},test,test,system:masters\n"));
        let server = format!("https://127.0.0.1:{port}");
        let cluster = json!({ "server": server, "certificate-authority": "certs/apiserver.crt" });
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{ "name": "test", "cluster": cluster }],
            "users": [{ "name": "test", "user": { "token": token } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
        });
        this.write("kubeconfig", &kubeconfig.to_string());
        this.spawn(
            "etcd",
            &format!(
                "--data-dir=etcd --listen-client-urls={etcd_client_url} --advertise-client-urls={etcd_client_url} \
                 --listen-peer-urls={etcd_peer_url} --initial-advertise-peer-urls={etcd_peer_url} \
                 --initial-cluster=default={etcd_peer_url}"
            ),
        );
        // The endpoint reconciler would reject a loopback address.
        this.spawn(
            "kube-apiserver",
            &format!(
                "--etcd-servers={etcd_client_url} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
                 --secure-port={port} --endpoint-reconciler-type=none --cert-dir=certs \
                 --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer={server} \
                 --service-account-key-file=accounts.pub --service-account-signing-key-file=accounts.key \
                 --service-cluster-ip-range=10.96.0.0/24"
            ),
        );
        this.wait_for("kubectl get --raw /readyz && kubectl get namespace default");
        this.spawn(
            "kube-controller-manager",
            "--kubeconfig=kubeconfig --controllers=statefulset,serviceaccount,pvc-protection,garbagecollector \
             --secure-port=0 --leader-elect=false",
        );
        this
    }

    /// Returns the working directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Writes a file into the working directory.
    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path().join(name), text).expect("the file can be written");
    }

    /// Runs a shell line and returns its standard output. Fails the test if the line fails.
    #[allow(clippy::must_use_candidate, reason = "most lines are run for their effect")]
    pub fn run(&self, line: &str) -> String {
        run(line, &mut self.shell(line))
    }

    /// Runs a shell line that must fail, and asserts that its output contains `expected`.
    pub fn assert_fails(&self, line: &str, expected: &str) {
        let output = self.shell(line).output().expect("sh starts");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && text.contains(expected), "{line}: expected {expected}:\n{text}");
    }

    /// Repeats a shell line until it succeeds.
    pub fn wait_for(&self, line: &str) {
        let succeeds = poll_until(TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            self.shell(line).output().expect("sh starts").status.success()
        });
        let log = || fs::read_to_string(self.path().join("control-plane.log")).unwrap_or_default();
        assert!(succeeds, "{line} did not succeed within {TIMEOUT:?}:\n{}", log());
    }

    /// Returns the objects of these comma-separated kinds in a namespace.
    #[must_use]
    pub fn objects(&self, namespace: &str, kinds: &str) -> Vec<Value> {
        let output = self.shell(&format!("kubectl -n {namespace} get {kinds} -o json")).output();
        let output = output.expect("sh starts");
        assert!(output.status.success(), "{output:?}");
        let list: Value = serde_json::from_slice(&output.stdout).expect("kubectl prints JSON");
        items(&list["items"]).to_vec()
    }

    fn shell(&self, line: &str) -> Command {
        let server = server_binary();
        let programs = server.parent().expect("a program is in a directory");
        let path = format!("{}:{}:/usr/bin:/bin", toolchain::kubernetes().display(), programs.display());
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(self.path()).stdin(Stdio::null()).env_clear();
        command.env("PATH", path).env("HOME", self.path()).env("KUBECONFIG", self.path().join("kubeconfig"));
        command
    }

    fn spawn(&mut self, program: &str, flags: &str) {
        let mut command = self.shell(&format!("exec {program} {flags}"));
        let process = Process::start(program, &mut command, &self.path().join("control-plane.log"));
        self.processes.push(process.expect("sh starts"));
    }
}

/// Returns the elements of a JSON array. Kubernetes omits empty arrays.
#[must_use]
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the content of a JSON string. Kubernetes omits empty strings.
#[must_use]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
