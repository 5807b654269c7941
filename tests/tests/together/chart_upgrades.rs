//! Tests that no Helm command stops a cluster, against a real control plane. No pod runs: the test sets their readiness,
//! and skips the check of new settings.

use std::collections::BTreeSet;

use chronik_tests::kubernetes::{Kubernetes, items, text};
use chronik_tests::lock;
use serde_json::{Value, json};

use crate::chart::SECURED;

/// A chart that has two clusters as dependencies.
const PARENT: &str = "
apiVersion: v2
name: shop
version: 1.0.0
dependencies:
  - {name: chronik, version: '*', alias: orders, condition: orders.enabled}
  - {name: chronik, version: '*', alias: events, condition: events.enabled}
";

/// A release in a namespace of its own.
struct Release<'a> {
    kubernetes: &'a Kubernetes,
    namespace: &'a str,
}

impl<'a> Release<'a> {
    fn install(kubernetes: &'a Kubernetes, namespace: &'a str, flags: &str) -> Self {
        kubernetes.run(&format!(
            "helm install chronik core/deploy/chart -n {namespace} --create-namespace --set skipSettingsCheck=true {flags}"
        ));
        let this = Self { kubernetes, namespace };
        this.wait_for_pods(3);
        this
    }

    fn upgrade(&self, flags: &str) -> String {
        format!("helm upgrade chronik core/deploy/chart -n {} --reuse-values {flags}", self.namespace)
    }

    fn rollback(&self, revision: u32) -> String {
        format!("helm rollback chronik {revision} -n {}", self.namespace)
    }

    fn newest_revision(&self) -> u32 {
        let history =
            self.kubernetes.run(&format!("helm history chronik -n {} --max 1 -o json", self.namespace));
        serde_json::from_str::<Value>(&history).unwrap()[0]["revision"].as_u64().unwrap() as u32
    }

    fn objects(&self, kind: &str) -> Vec<Value> {
        self.kubernetes.objects(self.namespace, kind)
    }

    fn spec(&self) -> Value {
        self.objects("statefulsets")[0]["spec"].clone()
    }

    fn wait_for_pods(&self, count: usize) {
        let pods = format!("kubectl -n {} get pods -o name", self.namespace);
        self.kubernetes.wait_for(&format!("[ $({pods} | wc -l) = {count} ]"));
    }

    fn set_ready(&self, id: u32, is_ready: bool) {
        let condition = json!({ "type": "Ready", "status": if is_ready { "True" } else { "False" } });
        let patch = json!({ "status": { "phase": "Running", "conditions": [condition] } });
        self.kubernetes.wait_for(&format!(
            "kubectl -n {} patch pod chronik-{id} --subresource=status --type=merge -p '{patch}'",
            self.namespace
        ));
    }

    /// Returns the node file with which a pod's container would start now.
    fn node_file(&self, id: u32) -> String {
        let find = |kind: &str, name: &str| {
            let found = self.objects(kind).into_iter().find(|object| object["metadata"]["name"] == name);
            found.unwrap_or_else(|| panic!("{name} is not among the {kind}"))
        };
        let pod = find("pods", &format!("chronik-{id}"));
        let volume = items(&pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == "node-files");
        let files = find("configmaps", text(&volume.expect("the volume exists")["configMap"]["name"]));
        text(&files["data"][format!("node-{id}.toml")]).to_owned()
    }
}

#[test]
#[ignore = "needs Helm and Kubernetes' control plane: run tests/run-ignored"]
fn no_helm_command_stops_a_cluster() {
    let _machine = lock::machine_shared();
    let kubernetes = Kubernetes::start();
    // Helm 3 applies its changes on the client, and Helm 4 on the server unless this flag says otherwise.
    for (namespace, flags) in [("client", "--server-side=false"), ("server", "--server-side=true")] {
        let release = Release::install(&kubernetes, namespace, &format!("{flags} --set config.first=1"));
        check_no_second_pod_is_stopped(&release);
        check_pods_keep_their_settings(&release);
        check_rollback_deletes_no_node(&release);
        kubernetes.assert_fails(
            &release.upgrade("--set clusterDomain=cluster.locl"),
            "clusterDomain cannot change",
        );
        check_failed_growth_keeps_what_its_pods_need(&release);
        let deployed = release.newest_revision();
        check_failed_upgrade_deletes_nothing(&release);
        check_failed_enlargement_keeps_the_pods(&release, deployed);
        check_upgrades_without_the_stateful_set(&release);
        for flags in ["--set nameOverride=bus", "--set fullnameOverride=bus"] {
            kubernetes.assert_fails(&release.upgrade(flags), "with an empty one");
        }
        kubernetes.run(&format!("helm uninstall chronik -n {namespace}"));
        let install = format!("helm install chronik core/deploy/chart -n {namespace}");
        kubernetes.assert_fails(&install, "would delete the pod of node 4");
        kubernetes
            .assert_fails(&format!("{install} --set replicas=5 {SECURED}"), "security.enabled cannot change");
    }
    for (namespace, flags, first_port) in
        [("outside-client", "--server-side=false", 30_100), ("outside-server", "--server-side=true", 30_200)]
    {
        check_external_addresses_stay_open(&kubernetes, namespace, flags, first_port);
    }
    let renamed = Release::install(&kubernetes, "renamed", "--set nameOverride=bus");
    kubernetes.assert_fails(&renamed.upgrade("--set fullnameOverride=chronik-bus"), "select other pods");
    check_two_clusters_as_dependencies(&kubernetes);
}

/// Ends with revision 4, and without a ready pod.
fn check_no_second_pod_is_stopped(release: &Release) {
    let (kubernetes, change) = (release.kubernetes, "--set podAnnotations.team=data");
    for down in [1, 2] {
        (1..=3).for_each(|id| release.set_ready(id, id != down));
        let expected = format!("the pod chronik-{down} is not ready");
        kubernetes.assert_fails(&release.upgrade(change), &expected);
    }
    // An upgrade that restarts no pod is harmless.
    kubernetes.run(&release.upgrade("--set minReadySeconds=0"));

    kubernetes.run(&release.upgrade(&format!("{change},holdRollout=true")));
    assert_eq!(release.spec()["updateStrategy"], json!({ "type": "OnDelete" }));
    kubernetes.assert_fails(&release.upgrade("--set holdRollout=false"), "the pod chronik-2 is not ready");
    // The rollout replaces the pod with the highest id first, so an upgrade can repair that one.
    (1..=3).for_each(|id| release.set_ready(id, id != 3));
    kubernetes.run(&release.upgrade("--set holdRollout=false"));
    assert_eq!(release.spec()["updateStrategy"]["type"], "RollingUpdate");
    (1..=2).for_each(|id| release.set_ready(id, false));
}

/// Ends with revision 7. Each rollout stops at the third pod, which never becomes ready.
fn check_pods_keep_their_settings(release: &Release) {
    let first = release.node_file(1);
    assert!(first.contains("first"), "{first}");
    for line in
        [release.upgrade("--set config.typo=1"), release.upgrade("--set nodeFile=typo"), release.rollback(5)]
    {
        release.kubernetes.run(&line);
        assert_eq!(release.node_file(1), first, "{line}");
    }
}

fn check_rollback_deletes_no_node(release: &Release) {
    let kubernetes = release.kubernetes;
    kubernetes.run(&release.upgrade("--set replicas=5"));
    release.wait_for_pods(5);
    let spec = release.spec();
    for revision in [7, 1, 7] {
        kubernetes.assert_fails(&release.rollback(revision), "no-rollback-to-fewer-than-4-nodes");
        assert_eq!(release.spec(), spec);
    }
    // Helm accepts no upgrade until a rollback has succeeded.
    kubernetes.run(&release.rollback(8));
    assert_eq!(release.spec(), spec);

    let shrink = release.upgrade("--set replicas=3,'removedNodes={4,5}'");
    release.set_ready(4, true);
    kubernetes.assert_fails(&shrink, "lists node 4, but its pod is ready");
    release.set_ready(4, false);
    kubernetes.run(&shrink);
    kubernetes.run(&release.rollback(7));
    assert_eq!(release.spec()["replicas"], 3);
}

/// Begins with three nodes, and ends with five.
fn check_failed_growth_keeps_what_its_pods_need(release: &Release) {
    let kubernetes = release.kubernetes;
    release.wait_for_pods(3);
    let growth = release
        .upgrade("--set replicas=5 --set-json 'removedNodes=[]' --wait --timeout 2s --cleanup-on-fail");
    kubernetes.assert_fails(&growth, "UPGRADE FAILED");
    let failed = release.newest_revision();
    release.wait_for_pods(5);
    assert!(release.node_file(5).contains("Node 5"));
    kubernetes.assert_fails(&release.rollback(failed - 1), "no-rollback-to-fewer-than-4-nodes");
    kubernetes.run(&release.rollback(failed));
    assert_eq!(release.spec()["replicas"], 5);
}

fn check_failed_upgrade_deletes_nothing(release: &Release) {
    let before = release.objects("configmaps");
    release.kubernetes.assert_fails(&release.upgrade("--set commonLabels.branch=feature/x"), "feature/x");
    assert_eq!(release.objects("configmaps"), before);
}

fn check_failed_enlargement_keeps_the_pods(release: &Release, deployed: u32) {
    let (kubernetes, namespace) = (release.kubernetes, release.namespace);
    // A rollout would replace only the last pod, because none is ready.
    let uids =
        || Vec::from_iter(release.objects("pods")[..4].iter().map(|pod| pod["metadata"]["uid"].clone()));
    let (before, enlargement) = (uids(), release.upgrade("--set storage.size=200Gi"));
    kubernetes.assert_fails(&enlargement, "cannot change storage");
    kubernetes.run(&format!("kubectl -n {namespace} delete statefulset chronik --cascade=orphan"));
    kubernetes
        .assert_fails(&format!("{enlargement} --wait --timeout 2s --cleanup-on-fail"), "UPGRADE FAILED");
    assert_eq!(
        release.spec()["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"],
        "200Gi"
    );
    kubernetes.run(&enlargement);
    let newest = release.newest_revision();
    kubernetes.assert_fails(&release.rollback(deployed), "other-ports-or-storage");
    kubernetes.run(&release.rollback(newest));
    assert_eq!(uids(), before);
}

fn check_external_addresses_stay_open(
    kubernetes: &Kubernetes,
    namespace: &str,
    flags: &str,
    first_port: u64,
) {
    let nodes = |offsets: &[u64]| {
        let nodes = Vec::from_iter(
            offsets.iter().map(|offset| json!({ "host": "host", "port": first_port + offset })),
        );
        format!("--set replicas={} --set-json 'external.nodes={}'", nodes.len(), json!(nodes))
    };
    let external = "--set external.enabled=true,external.type=NodePort,external.allowInsecure=true";
    let release =
        Release::install(kubernetes, namespace, &format!("{flags} {external} {}", nodes(&[1, 2, 3])));
    let open_offsets = || {
        let services = release.objects("services");
        let ports = services.iter().flat_map(|service| items(&service["spec"]["ports"]));
        BTreeSet::from_iter(ports.filter_map(|port| Some(port["nodePort"].as_u64()? - first_port)))
    };
    let growth = release.upgrade(&nodes(&[1, 2, 3, 4, 5]));
    kubernetes.assert_fails(&format!("{growth} --wait --timeout 2s --cleanup-on-fail"), "UPGRADE FAILED");
    release.wait_for_pods(5);
    assert_eq!(open_offsets(), [1, 2, 3, 4, 5].into());
    for line in [growth, release.rollback(2)] {
        kubernetes.run(&line);
        assert_eq!(open_offsets(), [1, 2, 3, 4, 5].into(), "{line}");
    }

    let taken = first_port + 20;
    kubernetes.run(&format!(
        "kubectl -n default create service nodeport other-{taken} --tcp=80 --node-port={taken}"
    ));
    let spec = release.spec();
    // A port of another application, two swapped ones, and one outside the range.
    for offsets in [[1, 2, 20, 4, 5], [2, 1, 3, 4, 5], [1, 2, 3, 4, 5_000]] {
        kubernetes.assert_fails(&release.upgrade(&nodes(&offsets)), "-new-port");
        assert_eq!((release.spec(), open_offsets()), (spec.clone(), [1, 2, 3, 4, 5].into()));
    }
    // The first port is free, and then goes to another node.
    kubernetes.assert_fails(&release.upgrade(&nodes(&[14, 2, 20, 4, 5])), "chronik-3-new-port");
    let new_ports = release.upgrade(&nodes(&[11, 2, 3, 14, 5]));
    kubernetes.run(&new_ports);
    assert_eq!(open_offsets(), [1, 11, 2, 3, 4, 14, 5].into());
    let newest = release.newest_revision();
    for revision in [2, 3] {
        kubernetes.assert_fails(&release.rollback(revision), "other-ports-or-storage");
    }
    kubernetes.run(&release.rollback(newest));
    assert_eq!(open_offsets(), [1, 11, 2, 3, 4, 14, 5].into());
    kubernetes.run(&format!("kubectl -n {namespace} delete pod chronik-1"));
    release.wait_for_pods(5);
    kubernetes.run(&release.upgrade(&format!("{} --set 'removedNodes={{5}}'", nodes(&[11, 2, 3, 14]))));
    assert_eq!(open_offsets(), [11, 2, 3, 4, 14].into());
    kubernetes.run(&format!("helm uninstall chronik -n {namespace}"));
    assert_eq!(release.objects("services"), Vec::<Value>::new());
}

/// The StatefulSet is deleted to enlarge the volumes. Ends without it.
fn check_upgrades_without_the_stateful_set(release: &Release) {
    let (kubernetes, namespace) = (release.kubernetes, release.namespace);
    kubernetes.run(&format!("kubectl -n {namespace} scale statefulset chronik --replicas=0"));
    kubernetes.assert_fails(&release.upgrade("--set replicas=3"), "would delete the pod of node 4");
    kubernetes.run(&format!("kubectl -n {namespace} delete statefulset chronik --cascade=orphan"));
    kubernetes.assert_fails(&release.upgrade("--set replicas=3"), "would delete the pod of node 4");
    kubernetes.assert_fails(&release.upgrade(SECURED), "security.enabled cannot change");
}

fn check_two_clusters_as_dependencies(kubernetes: &Kubernetes) {
    kubernetes.run("mkdir -p shop/charts && cp -r core/deploy/chart shop/charts/chronik");
    kubernetes.write("shop/Chart.yaml", PARENT);
    let values = "--set orders.enabled=true,events.fullnameOverride=events,events.skipSettingsCheck=true";
    kubernetes.run(&format!("helm install shop shop {values},events.enabled=false"));
    let second = format!("helm upgrade shop shop {values},events.enabled=true");
    // The second cluster cannot tell this from a new alias of the first.
    kubernetes.assert_fails(&second, "already has the cluster shop-orders");
    kubernetes.assert_fails(&format!("{second},events.addedCluster=former-name"), "set addedCluster=events");
    kubernetes.run(&format!("{second},events.addedCluster=events"));
    let sets = kubernetes.objects("default", "statefulsets");
    assert_eq!(
        Vec::from_iter(sets.iter().map(|set| text(&set["metadata"]["name"]))),
        ["events", "shop-orders"]
    );
    assert_ne!(sets[0]["spec"]["selector"], sets[1]["spec"]["selector"]);
}
