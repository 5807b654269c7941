//! Runs the pods of one Kubernetes namespace in runc, in place of the kubelet and the cluster's DNS.
//!
//! A pod's command, variables, user, volumes, probes and host names come from the objects in the API server. In
//! place of the image, it gets the server under test, the machine's libraries and the Dockerfile's variables.
//! Every pod runs under the chart's seccomp profile. A running pod is not restarted when its template changes.
//! A PersistentVolumeClaim is a directory, which outlasts its pod.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Kubernetes, items, text};
use crate::broker::server_binary;
use crate::container::{Container, Namespace, bind, seccomp_profile};
use crate::paths;

/// Interval between probes of a pod.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The kinds of objects that a pod uses.
const KINDS: &str = "pods,services,configmaps,secrets,persistentvolumeclaims";

/// The label that only the pods of a StatefulSet have.
const NODE_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// The host number of a pod whose name has no ordinal.
const OTHER_HOST: usize = 200;

/// The running pods of a namespace.
#[derive(Debug)]
pub struct Pods<'a> {
    kubernetes: &'a Kubernetes,
    namespace: &'a str,
    /// By name. The third element is the pod's uid.
    running: BTreeMap<String, (Container, Namespace, Value)>,
    bridge: Namespace,
    directory: tempfile::TempDir,
}

impl<'a> Pods<'a> {
    /// Creates the network of the pods.
    #[must_use]
    pub fn new(kubernetes: &'a Kubernetes, namespace: &'a str) -> Self {
        let (bridge, directory) = (Namespace::bridge(), paths::scratch("pods"));
        Self { kubernetes, namespace, running: BTreeMap::new(), bridge, directory }
    }

    /// Starts the pods that the StatefulSet controller has created, and stops those that have been deleted. Returns the pods.
    pub fn start_and_stop(&mut self) -> Vec<Value> {
        let get = format!("kubectl -n {} get", self.namespace);
        self.kubernetes.wait_for(&format!(
            "replicas=$({get} statefulsets -o 'jsonpath={{..spec.replicas}}') && [ $({get} pods -l {NODE_LABEL} -o name | wc -l) = ${{replicas:-0}} ]"
        ));
        let objects = self.kubernetes.objects(self.namespace, KINDS);
        let pods: Vec<&Value> = objects
            .iter()
            .filter(|object| object["kind"] == "Pod" && object["metadata"]["labels"][NODE_LABEL].is_string())
            .collect();
        let deleted =
            self.running.extract_if(.., |_, (.., uid)| pods.iter().all(|pod| pod["metadata"]["uid"] != *uid));
        stop_together(deleted.map(|(_, running)| running).collect());
        if !pods.is_empty() {
            // The running containers have this file mounted, and see the new content.
            fs::write(self.directory.path().join("hosts"), self.hosts(&objects, &pods))
                .expect("a writable file");
        }
        for pod in &pods {
            if !self.running.contains_key(name(pod)) {
                let (bundle, config, network) = self.prepare(pod, &objects);
                let running = (Container::start(&bundle, &config), network, pod["metadata"]["uid"].clone());
                self.running.insert(name(pod).to_owned(), running);
            }
        }
        pods.into_iter().cloned().collect()
    }

    /// Runs a pod that belongs to no StatefulSet until it exits. Returns whether it has succeeded, and its log.
    #[must_use]
    pub fn run_to_completion(&self, pod: &str) -> (bool, String) {
        let objects = self.kubernetes.objects(self.namespace, KINDS);
        let pod = objects
            .iter()
            .find(|object| object["kind"] == "Pod" && name(object) == pod)
            .expect("the pod exists");
        let (bundle, config, _network) = self.prepare(pod, &objects);
        Container::run(&bundle, &config)
    }

    /// Runs a line with a Helm command, and meanwhile the pods of its hooks. Returns its output, or if it has failed, its error with the
    /// logs of those pods.
    ///
    /// # Errors
    /// If the line fails.
    pub fn run_helm(&self, line: &str) -> Result<String, String> {
        let kubectl = format!("kubectl -n {}", self.namespace);
        let (mut helm, mut logs) = (self.kubernetes.shell(line), String::new());
        let output = std::thread::scope(|scope| {
            let helm = scope.spawn(move || helm.output().expect("sh starts"));
            while !helm.is_finished() {
                let pods = self.kubernetes.objects(self.namespace, "pods");
                let is_new_hook = |pod: &&Value| {
                    pod["metadata"]["annotations"]["helm.sh/hook"].is_string()
                        && pod["status"]["phase"] == "Pending"
                };
                for pod in pods.iter().filter(is_new_hook).map(name) {
                    let (has_succeeded, log) = self.run_to_completion(pod);
                    logs += &log;
                    let patch =
                        json!({ "status": { "phase": if has_succeeded { "Succeeded" } else { "Failed" } } });
                    self.kubernetes.run(&format!(
                        "{kubectl} patch pod {pod} --subresource=status --type=merge -p '{patch}'"
                    ));
                }
                std::thread::sleep(super::POLL_INTERVAL);
            }
            helm.join().expect("sh starts")
        });
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(format!("{}{logs}", String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// Like [`Self::start_and_stop`], and waits until all pods pass their probes, and would stop without a delay.
    pub fn sync(&mut self) {
        let pods = self.start_and_stop();
        let probes = ["/livenessProbe/httpGet", "/readinessProbe/httpGet", "/lifecycle/preStop/httpGet"];
        for (probe, pod) in probes.into_iter().flat_map(|probe| pods.iter().map(move |pod| (probe, pod))) {
            let get = container(pod).pointer(probe).expect("the pod has the probe");
            let (scheme, port) = (text(&get["scheme"]), port(pod, &get["port"]));
            let url = format!("{scheme}://{}:{port}{}", address(pod), text(&get["path"]));
            // The kubelet does not verify the certificate either.
            let mut curl = self.bridge.command("curl");
            curl.args(["--silent", "--fail", "--insecure", "--noproxy", "*", "--max-time", "5", &url]);
            let (container, ..) = self.running.get_mut(name(pod)).expect("the pod was started");
            container.wait_until(&format!("{url} succeeds"), |_| {
                let succeeds = curl.output().expect("nsenter starts").status.success();
                if !succeeds {
                    std::thread::sleep(PROBE_INTERVAL);
                }
                succeeds
            });
        }
    }

    /// Returns a command that runs `arguments` in a pod, like `kubectl exec`.
    #[must_use]
    pub fn exec(&self, pod: &str, arguments: &[&str]) -> Command {
        self.running.get(pod).unwrap_or_else(|| panic!("there is no pod {pod}")).0.exec(arguments)
    }

    /// Stops the pods, and asserts that each exits successfully.
    pub fn stop(mut self) {
        stop_together(std::mem::take(&mut self.running).into_values().collect());
    }

    /// Returns a hosts file with the names that resolve while no pod is ready, and the names of the other
    /// Services. Such a name leads to the Service's first pod, as does a load balancer's `host` annotation.
    fn hosts(&self, objects: &[Value], pods: &[&Value]) -> String {
        let mut hosts = "127.0.0.1 localhost\n".to_owned();
        for service in objects.iter().filter(|object| object["kind"] == "Service") {
            let (spec, domain) = (&service["spec"], format!("{}.svc.cluster.local", self.namespace));
            let Some(selector) = spec["selector"].as_object() else { continue };
            let is_selected =
                |pod: &&&Value| selector.iter().all(|(key, value)| pod["metadata"]["labels"][key] == *value);
            let selected: Vec<&Value> = pods.iter().filter(is_selected).copied().collect();
            let first = selected.first().unwrap_or_else(|| panic!("{} selects no pod", name(service)));
            items(&spec["ports"]).iter().for_each(|port_spec| _ = port(first, &port_spec["targetPort"]));
            let external = text(&service["metadata"]["annotations"]["host"]);
            hosts += &format!("{} {}.{domain} {external}\n", address(first), name(service));
            if spec["clusterIP"] == "None" && spec["publishNotReadyAddresses"] == true {
                for pod in selected.iter().filter(|pod| pod["spec"]["subdomain"] == name(service)) {
                    let host = text(&pod["spec"]["hostname"]);
                    hosts += &format!("{} {host}.{}.{domain}\n", address(pod), name(service));
                }
            }
        }
        hosts
    }

    /// Returns the bundle directory, the runtime configuration and the network of a pod.
    fn prepare(&self, pod: &Value, objects: &[Value]) -> (PathBuf, Value, Namespace) {
        let bundle = self.directory.path().join(text(&pod["metadata"]["uid"]));
        fs::create_dir_all(bundle.join("rootfs")).expect("the directory can be created");
        let (container, security_context) = (container(pod), &pod["spec"]["securityContext"]);
        let mut mounts = vec![
            json!({ "type": "proc", "source": "proc", "destination": "/proc" }),
            json!({ "type": "tmpfs", "source": "tmpfs", "destination": "/dev" }),
            bind(&self.directory.path().join("hosts"), "/etc/hosts", true),
            bind(&server_binary(), "/usr/local/bin/chronik-server", true),
        ];
        let libraries = ["/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
        mounts.extend(libraries.map(|path| bind(Path::new(path), path, true)));
        for mount in items(&container["volumeMounts"]) {
            let source = create_volume(&bundle, pod, text(&mount["name"]), objects);
            mounts.push(bind(&source, text(&mount["mountPath"]), mount["readOnly"] == true));
        }
        let (arguments, variables) = command(pod, container);
        let variables = variables.iter().map(|(name, value)| format!("{name}={value}"));
        let network = self.bridge.add_host(ordinal(pod));
        let config = json!({
            "ociVersion": "1.0.2",
            "root": { "path": "rootfs", "readonly": container["securityContext"]["readOnlyRootFilesystem"] == true },
            "process": {
                "args": arguments,
                "env": variables.chain(["PATH=/usr/local/bin".to_owned()]).collect::<Vec<_>>(),
                "cwd": "/",
                "user": { "uid": security_context["runAsUser"], "gid": security_context["runAsGroup"] },
                "capabilities": {},
                "noNewPrivileges": true,
            },
            "mounts": mounts,
            "linux": {
                "namespaces": [{ "type": "mount" }, { "type": "pid" }, { "type": "network", "path": network.path() }],
                "seccomp": seccomp_profile(),
            },
        });
        (bundle, config, network)
    }
}

fn stop_together(mut pods: Vec<(Container, Namespace, Value)>) {
    std::thread::scope(|scope| {
        for (container, ..) in &mut pods {
            scope.spawn(|| container.stop("SIGTERM"));
        }
    });
}

/// Returns the command line and the variables of a pod's container, with `$(NAME)` references expanded.
#[must_use]
pub fn command(pod: &Value, container: &Value) -> (Vec<String>, BTreeMap<String, String>) {
    let expand = |value: &Value, variables: &BTreeMap<String, String>| {
        let replace =
            |text: String, (name, value): (&String, &String)| text.replace(&format!("$({name})"), value);
        variables.iter().fold(text(value).to_owned(), replace)
    };
    let mut variables = BTreeMap::new();
    for variable in items(&container["env"]) {
        let field = text(&variable["valueFrom"]["fieldRef"]["fieldPath"]);
        let value = match field.split('\'').collect::<Vec<_>>()[..] {
            [""] => expand(&variable["value"], &variables),
            ["metadata.name"] => name(pod).to_owned(),
            ["metadata.labels[", label, "]"] => text(&pod["metadata"]["labels"][label]).to_owned(),
            _ => panic!("the field {field} is not supported"),
        };
        variables.insert(text(&variable["name"]).to_owned(), value);
    }
    let words = items(&container["command"]).iter().chain(items(&container["args"]));
    let words = words.map(|word| expand(word, &variables)).collect();
    (words, image_variables().into_iter().chain(variables).collect())
}

/// Returns the variables that the image sets.
#[must_use]
pub fn image_variables() -> BTreeMap<String, String> {
    let dockerfile = fs::read_to_string(paths::repository().join("core/deploy/Dockerfile"));
    let dockerfile = dockerfile.expect("the Dockerfile can be read").replace("\\\n", " ");
    let line =
        dockerfile.lines().find_map(|line| line.strip_prefix("ENV ")).expect("the image has variables");
    let pairs = line.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Creates the directory of a pod's volume. As under the kubelet, it belongs to root and the pod's `fsGroup`.
fn create_volume(bundle: &Path, pod: &Value, volume: &str, objects: &[Value]) -> PathBuf {
    let number = |value: &Value| value.as_u64().and_then(|number| u32::try_from(number).ok());
    let set_owner_and_mode = |path: &Path, mode: u32| {
        chown(path, Some(0), number(&pod["spec"]["securityContext"]["fsGroup"])).expect("root may chown");
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("root may chmod");
    };
    let spec = items(&pod["spec"]["volumes"]).iter().find(|spec| spec["name"] == volume);
    let spec = spec.unwrap_or_else(|| panic!("there is no volume {volume}"));
    let directory = match spec["persistentVolumeClaim"]["claimName"].as_str() {
        Some(wanted) => {
            let claim = objects
                .iter()
                .find(|object| object["kind"] == "PersistentVolumeClaim" && name(object) == wanted);
            bundle.with_file_name(text(
                &claim.unwrap_or_else(|| panic!("there is no claim {wanted}"))["metadata"]["uid"],
            ))
        }
        None => bundle.join(format!("volume-{volume}")),
    };
    fs::create_dir_all(&directory).expect("the directory can be created");
    set_owner_and_mode(&directory, 0o2775);
    for (kind, source, key) in
        [("ConfigMap", &spec["configMap"], "name"), ("Secret", &spec["secret"], "secretName")]
    {
        let Some(wanted) = source[key].as_str() else { continue };
        let object = objects.iter().find(|object| object["kind"] == kind && name(object) == wanted);
        let object = object.unwrap_or_else(|| panic!("there is no {kind} {wanted}"));
        for (file, content) in object["data"].as_object().into_iter().flatten() {
            let path = directory.join(file);
            fs::write(&path, text(content)).expect("the file can be written");
            if kind == "Secret" {
                let decoded = Command::new("base64").arg("--decode").arg(&path).output();
                fs::write(&path, decoded.expect("base64 starts").stdout).expect("the file can be written");
            }
            set_owner_and_mode(&path, number(&source["defaultMode"]).expect("the API server sets a mode"));
        }
    }
    directory
}

fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

fn container(pod: &Value) -> &Value {
    &pod["spec"]["containers"][0]
}

fn ordinal(pod: &Value) -> usize {
    name(pod).rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(OTHER_HOST)
}

fn address(pod: &Value) -> String {
    Namespace::address(ordinal(pod))
}

/// Returns the number of a named port.
fn port<'a>(pod: &'a Value, port: &Value) -> &'a Value {
    let found = items(&container(pod)["ports"]).iter().find(|port_spec| port_spec["name"] == *port);
    &found.unwrap_or_else(|| panic!("{} has no port {port}", name(pod)))["containerPort"]
}
