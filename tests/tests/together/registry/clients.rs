//! Confluent's Python serializers produce. Python, Go, Node, the console and `consume` read the records.

use std::process::Command;

use chronik_tests::program::{go, python, run};
use chronik_tests::toolchain::{Toolchain, node_modules};
use chronik_tests::web::Browser;
use chronik_tests::{lock, paths};

use crate::mirror_topics::run_cli;

#[test]
#[ignore = "needs Python, Go and Node: run tests/run-ignored"]
fn every_client_reads_what_python_has_serialized() {
    if ![Toolchain::Python, Toolchain::Go, Toolchain::Node].into_iter().all(Toolchain::ensure_installed) {
        return;
    }
    let _machine = lock::machine_shared();
    let (broker, api) = super::start("registry-clients", Default::default());
    let addresses = [broker.address(), api.url.clone()];
    for scenario in ["serializers", "methods", "validation"] {
        run(scenario, python("registry.py").arg(scenario).args(&addresses));
    }
    run("franz-go", go().arg("registry").args(&addresses));
    let mut node = Command::new("node");
    run(
        "Node",
        node.arg(paths::client_source("node").join("registry.mjs"))
            .args(&addresses)
            .env("CHRONIK_NODE_MODULES", node_modules()),
    );
    for topic in ["avro", "json", "protobuf"] {
        let command = format!("consume {topic} --from beginning --until-end --decode --registry {}", api.url);
        assert_eq!(
            run_cli(&broker.address(), &command),
            (0, "{\"item\":\"thé\",\"price\":{\"cents\":250}}\n".repeat(5))
        );
        let page = Browser::from_log(|| broker.log()).get(&format!("/topics/{topic}?q=%22cents%22:250"));
        assert_eq!(page.offsets().len(), 5, "{}", page.text());
    }
}
