//! Tests the Helm chart with Helm and a real Kubernetes control plane. The commands of the manual's Kubernetes
//! page run too, and the pods that they create must form clusters.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use chronik_core::cli::{Cli, Command};
use chronik_core::config::server::{ServerConfig, resolve};
use chronik_tests::documents::{Page, split_shell_words};
use chronik_tests::kubernetes::pods::{self, Pods};
use chronik_tests::kubernetes::{Kubernetes, items, text};
use chronik_tests::process::poll_until;
use chronik_tests::program::run;
use chronik_tests::{container, lock};
use serde_json::{Value, json};

pub(crate) const PAGE: &str = "core/docs/kubernetes.md";
const TEMPLATE: &str = "helm template chronik core/deploy/chart";
pub(crate) const SECURED: &str =
    "--set security.enabled=true,security.tlsSecret=tls,security.usersSecret=users";
const APPLY: &str = "kubectl apply --dry-run=server --warnings-as-errors -o json -f -";
/// Time limit for a cluster to become healthy on a busy machine.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(90);

/// Values that use every option which the other variants leave at its default.
const OPTIONS: &str = r#"
replicas: 5
cpus: 8
memory: 16Gi
image: {tag: "1.10", pullSecrets: [registry]}
storage: {size: 1Ti, className: fast}
seccompProfile: chronik.json
config: {log.retention.ms: 604800000, auto.create.topics.enable: false, log.cleanup.policy: "compact,delete"}
nodeFile: |
  rack = "a"
  [store]
  url = "file:///archive"
onePodPerHost: false
clusterDomain: k8s.example
serviceAccountName: chronik
priorityClassName: high
podAnnotations: {team: data}
podLabels: {team: data}
nodeSelector: {disk: nvme}
tolerations: [{key: kafka, operator: Exists}]
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {app.kubernetes.io/name: chronik}}
extraEnv: [{name: CHRONIK_LOG_FORMAT, value: json}]
extraVolumes: [{name: archive, persistentVolumeClaim: {claimName: archive}}]
extraVolumeMounts: [{name: archive, mountPath: /archive}]
"#;

/// Makes the API server accept PodMonitors. It has no schema, so their fields are not validated.
const POD_MONITOR_DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: podmonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PodMonitor, plural: podmonitors}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

/// Returns Helm's flags for external addresses at these ports.
fn external_flags(ports: &[u16]) -> String {
    let node = |(id, port)| {
        let host = format!("node{id}.kafka.example.com");
        json!({ "host": host, "port": port, "annotations": { "host": host } })
    };
    let nodes: Value = (1..).zip(ports).map(node).collect();
    format!("--set external.enabled=true --set-json 'external.nodes={nodes}'")
}

#[test]
#[ignore = "needs Helm: run tests/run-ignored"]
fn invalid_values_are_reported() {
    let _machine = lock::machine_shared();
    let helm = Kubernetes::offline();
    helm.run("helm lint --strict core/deploy/chart");
    let image = format!("image: \"localhost/chronik:{}\"", env!("CARGO_PKG_VERSION"));
    helm.run(&format!("{TEMPLATE} | grep -F '{image}'"));
    let node_ports =
        format!("{SECURED} --set external.type=NodePort {}", external_flags(&[30_001, 30_002, 30_001]));
    for (flags, expected) in [
        ("--set replica=3", "'replica' not allowed"),
        ("--set replicas=0", "/replicas"),
        ("--set replicas=2", "use 1, or 3 and more"),
        ("--set cpus=500m", "/cpus"),
        ("--set memory=4", "/memory"),
        ("--set resources.limits.cpu=two", "/resources/limits/cpu"),
        ("--set fullnameOverride=1a", "choose a release name or override"),
        ("--set 'removedNodes={3}'", "removedNodes lists node 3"),
        ("--set config.a=1,nodeFile=[kafka]", "move the table's entries to config"),
        ("--set rackFromZone=true,nodeFile=rack=1", "remove one of them"),
        ("--set-json 'podLabels={\"app.kubernetes.io/name\":\"x\"}'", "selects its pods"),
        ("--set-json 'commonLabels={\"app.kubernetes.io/instance\":\"x\"}'", "commonLabels sets"),
        ("--set security.enabled=true", "needs security.tlsSecret"),
        ("--set security.tlsSecret=tls", "set security.enabled=true"),
        (&external_flags(&[9094; 3]), "external.allowInsecure=true"),
        (&external_flags(&[9094; 2]), "external.nodes has 2 entries, but replicas is 3"),
        (&node_ports, "has the node port 30001 twice"),
        ("--set console.service=true", "set console.enabled=true"),
        ("--set console.enabled=true,console.service=true", "console.allowInsecure=true"),
        (&format!("{SECURED} --set podMonitor.enabled=true"), "set podMonitor.credentialsSecret"),
        ("--kube-version 1.27.0", "kubeVersion"),
    ] {
        helm.assert_fails(&format!("{TEMPLATE} {flags}"), expected);
    }
    helm.assert_fails("helm template a.b core/deploy/chart", "choose a release name");
}

/// One control plane serves all parts, because it takes seconds to start.
#[test]
#[ignore = "needs Helm, Kubernetes' control plane, runc and root: run tests/run-ignored"]
fn kubernetes_accepts_the_chart_and_its_pods_form_clusters() {
    let _machine = lock::machine_shared();
    let kubernetes = Kubernetes::start();
    check_variants_are_accepted(&kubernetes);
    check_platform_values(&kubernetes);
    if container::is_permitted() {
        check_cluster_grows_and_shrinks(&kubernetes);
        check_secured_cluster_grows_with_external_addresses(&kubernetes);
    }
}

/// The objects that the API server would store for one set of values.
struct Variant(Vec<Value>);

impl Variant {
    fn render_and_validate(kubernetes: &Kubernetes, flags: &str) -> Self {
        kubernetes.run(&format!("{TEMPLATE} {flags} >rendered.yaml && {APPLY} <rendered.yaml >stored.json"));
        let stored = std::fs::read(kubernetes.path().join("stored.json")).expect("the file exists");
        let list: Value = serde_json::from_slice(&stored).expect("kubectl prints JSON");
        Self(items(&list["items"]).to_vec())
    }

    fn get(&self, kind: &str, name: &str) -> &Value {
        let found = self.0.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    fn pod(&self) -> &Value {
        &self.get("StatefulSet", "chronik")["spec"]["template"]["spec"]
    }

    /// Reads a node's command line, variables and node file as the server does.
    fn node_config(&self, id: u32) -> ServerConfig {
        let labels =
            json!({ "apps.kubernetes.io/pod-index": id.to_string(), "topology.kubernetes.io/zone": "z" });
        let pod = json!({ "metadata": { "name": format!("chronik-{id}"), "labels": labels } });
        let (words, variables) = pods::command(&pod, &self.pod()["containers"][0]);
        let cli = Cli::parse_with_default_command(words.iter().map(Into::into))
            .unwrap_or_else(|error| panic!("{words:?}: {error}"));
        let Some(Command::Start(flags)) = cli.command else { panic!("{words:?} does not start a node") };
        let file = flags.config.as_ref().and_then(|path| path.file_name()?.to_str()).expect("a node file");
        let node_files = self.get("ConfigMap", text(&self.pod()["volumes"][0]["configMap"]["name"]));
        let content = node_files["data"][file].as_str().expect("the node file exists");
        resolve(Some((file, content)), &variables, &flags).unwrap_or_else(|error| panic!("{error}"))
    }
}

fn check_variants_are_accepted(kubernetes: &Kubernetes) {
    kubernetes.write("options.yaml", OPTIONS);
    kubernetes.write("external.yaml", Page::load(PAGE).blocks("yaml")[1]);
    kubernetes.write("definition.yaml", POD_MONITOR_DEFINITION);
    kubernetes.run("kubectl create -f definition.yaml");
    kubernetes.run("kubectl label namespace default pod-security.kubernetes.io/warn=restricted");
    kubernetes.wait_for("kubectl get podmonitors");
    let misspelt = "sed s/minReadySeconds/minReadySecond/";
    kubernetes
        .assert_fails(&format!("{TEMPLATE} | {misspelt} | {APPLY}"), "unknown field \"spec.minReadySecond\"");
    let privileged = "sed 's/allowPrivilegeEscalation: false/allowPrivilegeEscalation: true/'";
    kubernetes.assert_fails(&format!("{TEMPLATE} | {privileged} | {APPLY}"), "would violate PodSecurity");

    let one = Variant::render_and_validate(kubernetes, "--set replicas=1").node_config(1);
    assert_eq!((one.peers.len(), one.shards, one.raft.is_some()), (1, Some(1), true));

    let three = Variant::render_and_validate(kubernetes, "");
    assert_eq!((three.node_config(3).node_id.0, three.node_config(3).peers.len()), (3, 3));
    assert_eq!(three.get("PodDisruptionBudget", "chronik")["spec"]["maxUnavailable"], 1);

    let zoned = Variant::render_and_validate(kubernetes, "--set rackFromZone=true,podLabels.team=data");
    assert_eq!((zoned.node_config(1).rack.as_deref(), three.node_config(1).rack), (Some("z"), None));
    assert_eq!(zoned.get("StatefulSet", "chronik")["spec"]["template"]["metadata"]["labels"]["team"], "data");

    let monitored = "--set podMonitor.enabled=true,podMonitor.credentialsSecret=prometheus";
    let secured =
        Variant::render_and_validate(kubernetes, &format!("{SECURED} {monitored} -f external.yaml"));
    let node = secured.node_config(2);
    assert_eq!(node.listeners.keys().collect::<Vec<_>>(), ["CLIENTS", "EXTERNAL"]);
    assert!(node.listeners.keys().all(|name| node.security.listeners[name].protocol.has_sasl()));
    assert_eq!(node.listeners["EXTERNAL"].advertise.host, "node2.kafka.example.com");
    let endpoint = &secured.get("PodMonitor", "chronik")["spec"]["podMetricsEndpoints"][0];
    assert_eq!([&endpoint["port"], &endpoint["scheme"]], ["admin", "https"]);

    let node_ports = external_flags(&[30_001, 30_002, 30_003]);
    let flags = format!("{node_ports} --set external.type=NodePort,external.allowInsecure=true");
    let exposed = Variant::render_and_validate(kubernetes, &flags);
    assert_eq!(exposed.get("Service", "chronik-3-external")["spec"]["ports"][0]["nodePort"], 30_003);
    assert_eq!(exposed.node_config(3).listeners["EXTERNAL"].advertise.port, 30_003);

    let options = Variant::render_and_validate(kubernetes, "-f options.yaml");
    let node = options.node_config(5);
    assert_eq!((node.shards, node.rack.as_deref(), node.store.is_some()), (Some(8), Some("a"), true));
    assert_eq!(node.kafka["log.retention.ms"], "604800000");
    assert_eq!(options.pod()["securityContext"]["seccompProfile"]["localhostProfile"], "chronik.json");

    let flags = format!(
        "{SECURED} --set console.enabled=true,console.service=true,console.readOnly=true,registry.enabled=true"
    );
    let console = Variant::render_and_validate(kubernetes, &flags);
    assert_eq!(text(&console.get("Service", "chronik-console")["spec"]["sessionAffinity"]), "ClientIP");
    let node = console.node_config(1);
    assert!(node.security.registry.is_some() && node.registry.is_some());
    assert!(node.security.console.is_some() && node.console.is_some_and(|console| console.is_read_only));
    let local = Variant::render_and_validate(kubernetes, "--set console.enabled=true").node_config(1);
    assert!(local.console.is_some_and(|console| !console.requires_login));
}

fn check_platform_values(kubernetes: &Kubernetes) {
    let render = |flags: &str| Variant::render_and_validate(kubernetes, flags);
    let ids = |flags: &str| {
        let context = render(flags).pod()["securityContext"].clone();
        assert_eq!(context["runAsNonRoot"], true);
        ["runAsUser", "runAsGroup", "fsGroup"].map(|key| context[key].as_u64())
    };
    assert_eq!(ids(""), [Some(999); 3]);
    assert_eq!(ids("--set assignedUser=true"), [None; 3]);
    let chosen = "--set podSecurityContext.runAsUser=1000680000,podSecurityContext.runAsGroup=0";
    assert_eq!(ids(chosen), [Some(1_000_680_000), Some(0), Some(999)]);
    let writable = render("--set securityContext.readOnlyRootFilesystem=false");
    let context = &writable.pod()["containers"][0]["securityContext"];
    assert_eq!([&context["readOnlyRootFilesystem"], &context["allowPrivilegeEscalation"]], [false, false]);

    for (resources, shards, memory) in [
        (json!({ "requests": { "cpu": "16500m", "memory": "64Gi" } }), 16, "64Gi"),
        (json!({ "requests": { "cpu": 2 }, "limits": { "cpu": "8", "memory": "8Gi" } }), 8, "8Gi"),
        (json!({ "requests": { "cpu": 0.5 } }), 1, "4Gi"),
    ] {
        let sized = render(&format!("--set-json 'resources={resources}'"));
        assert_eq!(sized.node_config(1).shards, Some(shards), "{resources}");
        assert_eq!(sized.pod()["containers"][0]["resources"]["limits"]["memory"], memory, "{resources}");
    }

    let common = render(
        "--set commonLabels.team=data,image.tag=a,image.digest=sha256:ab,terminationGracePeriodSeconds=90,memory=1.5Gi \
         --set 'storage.size=100G,envFrom[0].secretRef.name=store'",
    );
    assert!(common.0.iter().all(|object| object["metadata"]["labels"]["team"] == "data"));
    let container = &common.pod()["containers"][0];
    assert_eq!(container["image"], "localhost/chronik:a@sha256:ab");
    assert_eq!(container["envFrom"][0]["secretRef"]["name"], "store");
    assert_eq!(common.pod()["terminationGracePeriodSeconds"], 90);

    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    let term = json!({ "topologyKey": "zone", "labelSelector": { "matchLabels": { "app": "other" } } });
    let affinity = json!({ "podAffinity": { required: [term] }, "podAntiAffinity": { required: [term] } });
    let spread = render(&format!("--set-json 'affinity={affinity}'"));
    let stored = &spread.pod()["affinity"];
    assert_eq!(stored["podAffinity"], affinity["podAffinity"]);
    let keys = items(&stored["podAntiAffinity"][required]).iter().map(|term| text(&term["topologyKey"]));
    assert_eq!(Vec::from_iter(keys), ["zone", "kubernetes.io/hostname"]);
}

/// Returns the page's shell block that contains `part`.
fn block_containing(part: &str) -> Vec<String> {
    let found = Page::load(PAGE).commands().into_iter().find(|block| block.concat().contains(part));
    found.unwrap_or_else(|| panic!("{PAGE} has no command with {part}"))
}

/// Runs a command as the page shows it. `pods` takes the kubelet's part in `helm` and `kubectl exec`.
pub(crate) fn run_documented_command(kubernetes: &Kubernetes, pods: &mut Pods, line: &str) -> String {
    if line.starts_with("helm ") {
        let printed = pods.run_helm(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        pods.sync();
        return printed;
    }
    let Some((kubectl, pod_command)) = line.split_once(" -- ") else { return kubernetes.run(line) };
    let (pod_command, input) =
        pod_command.split_once(" < ").map_or((pod_command, None), |(rest, file)| (rest, Some(file)));
    let (pod, words) =
        (kubectl.rsplit(' ').next().expect("the line names a pod"), split_shell_words(pod_command));
    let exec = || {
        let mut command = pods.exec(pod, &words.iter().map(String::as_str).collect::<Vec<_>>());
        let input = input.map(|file| File::open(kubernetes.path().join(file)).expect("the file exists"));
        command.stdin(input.map_or_else(Stdio::null, Stdio::from));
        command
    };
    if pod_command.contains("cluster health") {
        // If the cluster stays unhealthy, the run below fails with the reason.
        poll_until(HEALTH_TIMEOUT, || exec().output().expect("runc starts").status.success());
    }
    run(line, &mut exec())
}

fn check_cluster_grows_and_shrinks(kubernetes: &Kubernetes) {
    let mut pods = Pods::new(kubernetes, "default");
    let mut run_line = |line: &str| run_documented_command(kubernetes, &mut pods, line);
    let exec_prefix = "kubectl exec chronik-2 -- chronik-server";
    block_containing("helm install").iter().for_each(|line| _ = run_line(line));
    kubernetes.write("records", "one\n");
    run_line(&format!(
        "{exec_prefix} topic create t --partitions 4 -b chronik.default.svc.cluster.local:9092"
    ));
    run_line(&format!("{exec_prefix} produce t < records"));

    block_containing("cluster add").iter().for_each(|line| _ = run_line(line));
    assert!(run_line(&format!("{exec_prefix} cluster status")).contains("chronik-4.chronik-nodes"));
    let upgrade = "helm upgrade chronik core/deploy/chart --reuse-values";
    kubernetes.assert_fails(&format!("{upgrade} --set replicas=3"), "would delete the pod of node 4");
    kubernetes.assert_fails(&format!("{upgrade} {SECURED}"), "security.enabled cannot change");

    block_containing("cluster drain").iter().for_each(|line| _ = run_line(line));
    assert_eq!(run_line(&format!("{exec_prefix} cluster health")), "healthy\n");
    assert!(!run_line(&format!("{exec_prefix} cluster status")).contains("chronik-4"));
    assert_eq!(run_line(&format!("{exec_prefix} consume t --from beginning --until-end")), "one\n");
    check_invalid_settings_reach_no_node(kubernetes, &pods);
    pods.stop();
}

/// Kubernetes gives the StatefulSet's template to every pod that it recreates, so that template must not change.
fn check_invalid_settings_reach_no_node(kubernetes: &Kubernetes, pods: &Pods) {
    let spec = || kubernetes.objects("default", "statefulsets")[0]["spec"].clone();
    let (before, upgrade) = (spec(), "helm upgrade chronik core/deploy/chart --reuse-values");
    let growth = "--set replicas=5 --set-json 'removedNodes=[]'";
    for (flags, expected) in [
        (r"--set 'config.log\.retention\.hour=24'", "log.retention.hours"),
        ("--set 'extraEnv[0].name=CHRONIK_LOG_FORMAT,extraEnv[0].value=jsno'", "jsno"),
        (r#"--set 'nodeFile=wal_dir="/wal"'"#, "/wal cannot be written"),
        (&format!(r"{growth} --set 'config.num\.partitions=many'"), "num.partitions"),
    ] {
        let error = pods.run_helm(&format!("{upgrade} {flags}")).expect_err(flags);
        assert!(error.contains("chronik-settings-check") && error.contains(expected), "{flags}: {error}");
        assert_eq!(spec(), before, "{flags}");
    }
    let failed = kubernetes.objects("default", "pods").pop().expect("the failed pod stays");
    assert_eq!(failed["metadata"]["name"], "chronik-settings-check");
    assert_ne!(
        failed["metadata"]["labels"]["app.kubernetes.io/name"], "chronik",
        "the Services would select it"
    );

    pods.run_helm(&format!(r"{upgrade} --set 'config.log\.retention\.hours=24'")).unwrap();
    let valid = spec();
    assert_ne!(valid, before);
    // The previous revision is the last one that has failed. Its nodes 4 and 5 have never existed.
    let error = pods.run_helm("helm rollback chronik").expect_err("the rollback is refused");
    assert!(error.contains("num.partitions") && spec() == valid, "{error}");
    kubernetes.assert_fails("kubectl get configmap chronik-no-rollback-to-fewer-than-4-nodes", "not found");
}

fn check_secured_cluster_grows_with_external_addresses(kubernetes: &Kubernetes) {
    let mut pods = Pods::new(kubernetes, "kafka");
    let mut run_line = |line: &str| run_documented_command(kubernetes, &mut pods, line);
    for line in block_containing("security init") {
        let flags = if line.starts_with("helm ") { external_flags(&[9094; 3]) } else { String::new() };
        run_line(format!("{line} {flags}").trim_end());
    }
    let admin = |command: &str| {
        format!(
            "kubectl exec chronik-1 -- chronik-server {command} --command-config /dev/stdin < \
             secured/admin.properties"
        )
    };
    // The first three nodes still run with a peer list that lacks the fourth.
    let four = external_flags(&[9094; 4]);
    run_line(&format!(
        "helm upgrade chronik core/deploy/chart -n kafka --reuse-values --set replicas=4 {four}"
    ));
    run_line(&admin("cluster add 4"));
    // The check of these settings reads the Secrets. The pods do not get them.
    run_line(
        "helm upgrade chronik core/deploy/chart -n kafka --reuse-values --set holdRollout=true,console.enabled=true",
    );
    let external_bootstrap = "-b node2.kafka.example.com:9094";
    assert_eq!(run_line(&admin(&format!("cluster health {external_bootstrap}"))), "healthy\n");
    assert!(
        run_line(&admin(&format!("cluster status {external_bootstrap}")))
            .contains("node4.kafka.example.com:9094")
    );
    pods.stop();
}
