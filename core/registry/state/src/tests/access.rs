//! The permissions that requests need.

use chronik_security::acl::Operation;

use super::*;

/// Has DESCRIBE and one more operation on the topic `orders`.
struct OnOrders(Operation);

impl Permissions for OnOrders {
    fn allows(&self, operation: Operation, topic: Option<&str>) -> bool {
        topic == Some("orders") && [self.0, Operation::Describe].contains(&operation)
    }

    fn sees(&self, topic: &str) -> bool {
        topic == "orders"
    }
}

#[test]
fn a_user_reads_only_its_subjects_and_their_references() {
    let mut registry = Registry::new();
    registry.run(r#"
        POST /subjects/shared/versions <a>
        POST /subjects/shared/versions <>
        POST /subjects/orders-value/versions {"schema":"[\"R\"]","references":[{"name":"R","subject":"shared","version":1}]}"#);
    registry.permissions = Box::new(OnOrders(Operation::Write));
    registry.run(r#"
        GET /subjects => ["orders-value"]
        GET /schemas => [{"id":3}]
        GET /schemas/ids/1/subjects => []
        GET /subjects/shared/versions/1 => {"id":1}
        GET /subjects/shared/versions/2 => !40301
        GET /subjects/missing/versions => !40301
        GET /schemas/ids/2 => !40301
        POST /subjects/orders-key/versions {"schema":"\"R\"","references":[{"name":"R","subject":"shared","version":2}]} => !40301"#);
}

#[test]
fn each_change_needs_its_operation() {
    let changes = [
        (Operation::Write, "POST /subjects/orders-key/versions <>"),
        (Operation::Delete, "DELETE /subjects/orders-key"),
        (Operation::AlterConfigs, r#"PUT /config/orders-key {"compatibility":"NONE"}"#),
    ];
    for (granted, _) in changes {
        let mut registry = Registry::new();
        registry.run("POST /subjects/orders-key/versions <a>").permissions = Box::new(OnOrders(granted));
        for (needed, request) in changes {
            registry.run(&format!("{request}{}", if needed == granted { "" } else { " => !40301" }));
        }
        registry.run(
            r#"
            PUT /config {"compatibility":"NONE"} => !40301 cluster
            PUT /mode/orders-value {"mode":"IMPORT"} => !40301"#,
        );
    }
}
