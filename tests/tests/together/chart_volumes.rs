//! Follows the manual's table of volume procedures on five pods, against a real control plane.

use std::time::Duration;

use chronik_tests::documents::Page;
use chronik_tests::kubernetes::pods::Pods;
use chronik_tests::kubernetes::{Kubernetes, text};
use chronik_tests::process::poll_until;
use chronik_tests::{container, lock};
use serde_json::json;

use crate::chart::{PAGE, run_documented_command};

const INSTALL: &str = "helm install chronik core/deploy/chart --set replicas=5,storage.className=growing";
const TIMEOUT: Duration = Duration::from_secs(90);

struct Release<'a> {
    kubernetes: &'a Kubernetes,
    pods: Pods<'a>,
}

impl Release<'_> {
    fn run(&mut self, line: &str) -> String {
        run_documented_command(self.kubernetes, &mut self.pods, line)
    }

    fn exec(&mut self, arguments: &str) -> String {
        self.run(&format!("kubectl exec chronik-1 -- chronik-server {arguments}"))
    }

    fn delete_volume(&self, id: u32) {
        for command in ["kubectl delete pvc data-chronik-2 --wait=false", "kubectl delete pod chronik-2"] {
            self.kubernetes.run(&documented(command).replace('2', &id.to_string()));
            // No pod is bound to a host here, so none keeps its claim from being deleted.
            if command.contains("pvc") {
                self.kubernetes.wait_for(&format!(
                    "[ -z \"$(kubectl get pvc data-chronik-{id} -o 'jsonpath={{..deletionTimestamp}}')\" ]"
                ));
            }
        }
    }

    fn recover_partitions(&self, dead_nodes: &str) {
        let words =
            ["chronik-server", "cluster", "recover-partitions", "--accept-loss", "--dead-nodes", dead_nodes];
        let mut output = None;
        let is_recovered = poll_until(TIMEOUT, || {
            output.insert(self.pods.exec("chronik-1", &words).output().expect("runc starts")).status.success()
        });
        assert!(is_recovered, "{output:?}");
    }

    /// Waits until all pods are ready and the cluster is healthy, and reads the records.
    fn assert_intact(&mut self, topics: &[&str]) {
        self.pods.sync();
        assert_eq!(self.exec("cluster health").lines().next(), Some("healthy"));
        for topic in topics {
            let records = self.exec(&format!("consume {topic} --from beginning --until-end"));
            assert_eq!(records.lines().count(), 100, "{topic}");
        }
    }

    fn pod_uids(&self) -> Vec<String> {
        let pods = self.kubernetes.objects("default", "pods");
        pods.iter().map(|pod| text(&pod["metadata"]["uid"]).to_owned()).collect()
    }
}

/// Returns the command, which must be in the table.
fn documented(command: &str) -> &str {
    let rows = Page::load(PAGE).rows_after("## Volumes");
    assert!(rows.concat().concat().contains(command), "{PAGE} lacks {command}");
    command
}

#[test]
#[ignore = "needs Helm, Kubernetes' control plane, runc and root: run tests/run-ignored"]
fn volumes_are_replaced_enlarged_recovered_and_kept_as_documented() {
    let _machine = lock::machine_shared();
    if !container::is_permitted() {
        return;
    }
    let kubernetes = Kubernetes::start();
    let class = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": { "name": "growing" },
        "provisioner": "example.com/none",
        "allowVolumeExpansion": true,
    });
    kubernetes.run(&format!("echo '{class}' | kubectl apply -f -"));
    kubernetes.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted");
    let mut release = Release { kubernetes: &kubernetes, pods: Pods::new(&kubernetes, "default") };
    release.run(INSTALL);
    kubernetes.write("records", &String::from_iter((0..100).map(|number| format!("{number}\n"))));
    for (topic, replicas) in [("three", 3), ("five", 5)] {
        release.exec(&format!("topic create {topic} --partitions 5 --replicas {replicas}"));
        release.exec(&format!("produce {topic} < records"));
    }
    release.assert_intact(&["three", "five"]);

    release.delete_volume(2);
    release.assert_intact(&["three", "five"]);
    check_volumes_are_enlarged(&mut release);

    (4..=5).for_each(|id| release.delete_volume(id));
    release.pods.start_and_stop();
    release.recover_partitions("4,5");
    release.assert_intact(&["three", "five"]);
    check_quorum_is_recovered(&mut release);

    let uninstall = documented("helm uninstall chronik");
    release.run(uninstall);
    release.run(INSTALL);
    release.assert_intact(&["five"]);
    release.run(uninstall);
    release.run(documented("kubectl delete pvc,configmap,service --selector app.kubernetes.io/instance=chronik,app.kubernetes.io/name=chronik"));
    assert_eq!(kubernetes.objects("default", "pvc,configmaps"), Vec::<serde_json::Value>::new());
}

fn check_volumes_are_enlarged(release: &mut Release) {
    let (kubernetes, uids) = (release.kubernetes, release.pod_uids());
    let (bound, larger) = (
        json!({ "status": { "phase": "Bound", "capacity": { "storage": "100Gi" } } }),
        json!({ "spec": { "resources": { "requests": { "storage": "200Gi" } } } }),
    );
    for id in 1..=5 {
        kubernetes.run(&format!(
            "kubectl patch pvc data-chronik-{id} --subresource=status --type=merge -p '{bound}'"
        ));
        kubernetes.run(&format!("kubectl patch pvc data-chronik-{id} --type=merge -p '{larger}'"));
    }
    release.run(documented("kubectl delete statefulset chronik --cascade=orphan"));
    release.run("helm upgrade chronik core/deploy/chart --reuse-values --set storage.size=200Gi");
    kubernetes.wait_for("[ $(kubectl get statefulset chronik -o 'jsonpath={.status.updatedReplicas}') = 5 ]");
    assert_eq!(release.pod_uids(), uids, "no pod restarts");
    let templates = &kubernetes.objects("default", "statefulsets")[0]["spec"]["volumeClaimTemplates"];
    assert_eq!(templates[0]["spec"]["resources"], larger["spec"]["resources"]);
}

/// The nodes 3, 4 and 5 lose their volumes.
fn check_quorum_is_recovered(release: &mut Release) {
    let (kubernetes, page) = (release.kubernetes, Page::load(PAGE));
    release.run(documented("kubectl scale statefulset chronik --replicas=0"));
    release.pods.start_and_stop();
    let manifest = page.blocks("yaml").into_iter().find(|block| block.contains("recover-quorum")).unwrap();
    let run_pod = |id: u32, flags: &str| {
        let manifest =
            manifest.replace("-1", &format!("-{id}")).replace("--unsafe", &format!("--unsafe{flags}"));
        kubernetes.write("pod.yaml", &manifest);
        kubernetes.run("kubectl apply -f pod.yaml");
        let outcome = release.pods.run_to_completion(&format!("recover-{id}"));
        kubernetes.run("kubectl delete -f pod.yaml");
        outcome
    };
    let log_end = |id: &u32| {
        let (has_succeeded, log) = run_pod(*id, "");
        assert!(!has_succeeded && log.contains("nothing was changed"), "{log}");
        let line = log.lines().find(|line| line.starts_with("metadata log:")).unwrap();
        Vec::from_iter(line.split([' ', ',']).filter_map(|word| word.parse::<u64>().ok()))
    };
    let (has_succeeded, log) = run_pod([1, 2].into_iter().max_by_key(log_end).unwrap(), ", --yes");
    assert!(has_succeeded, "{log}");
    kubernetes.run("kubectl delete pvc data-chronik-3 data-chronik-4 data-chronik-5");
    kubernetes.run("kubectl scale statefulset chronik --replicas=5");
    release.pods.start_and_stop();
    release.recover_partitions("3,4,5");
    release.assert_intact(&["five"]);
}
