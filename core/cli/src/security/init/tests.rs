//! Checks the output of `security init` by loading it with the code that uses it.

use std::collections::BTreeMap;
use std::fs;

use chronik_core_config::cli::StartArgs;
use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::server::resolve;
use chronik_core_config::server::security::LinksMode;
use chronik_core_metadata::initial_users;
use chronik_security::client::{ClientSecurity, Protocol, SaslCredentials};
use chronik_security::tls::{
    Files, TlsSettings, client_config_from_security, is_for_host, peer_configs, server,
};

use super::*;

fn args(directory: &Path, nodes: &[&str]) -> InitArgs {
    InitArgs {
        registry: None,
        dir: directory.join("secured"),
        node: nodes.iter().map(|node| NodeName::parse(node).unwrap()).collect(),
        host: vec!["kafka.example".to_owned()],
        kafka: Endpoint { host: "0.0.0.0".to_owned(), port: 9093 },
        raft: None,
        data_dir: None,
    }
}

fn files(args: &InitArgs, node: &str) -> Files {
    let node_dir = args.dir.join(node);
    let [certificate, key, trusted] = ["node.pem", "node.key", CA].map(|name| node_dir.join(name));
    Files { certificate, key, trusted: Some(trusted), revoked: None, by_name: Vec::new() }
}

#[test]
fn generates_all_files_of_a_new_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let args =
        args(directory.path(), &["1=a.example:9093,a.internal:5001", "2=b.example:9093,b.internal:5001"]);
    let output = execute(&args).unwrap().text;
    assert_eq!(output.matches("chronik-server start --config ").count(), 2);

    let text = fs::read_to_string(args.dir.join("admin.properties")).unwrap();
    let security = ClientSecurity::from_properties(&text).unwrap();
    assert!(security.protocol == Protocol::SaslSsl && client_config_from_security(&security).is_ok());
    let Some(SaslCredentials::Password { user, password, .. }) = security.login else { panic!("{text}") };
    for node in ["node-1", "node-2"] {
        let users = fs::read_to_string(args.dir.join(node).join(USERS)).unwrap();
        let users = initial_users::parse(&users).unwrap();
        assert!(users.len() == 1 && users[0].key.user == user);
        let credential = users[0].credential.as_ref().unwrap();
        assert!(credential.verify_password(Mechanism::ScramSha512, password.as_bytes()));
        let settings = TlsSettings { files: files(&args, node), ..TlsSettings::default() };
        assert!(server(&settings).is_ok_and(|identity| identity.covers_host("kafka.example")));
        let path = args.dir.join(node).join(NODE_FILE).display().to_string();
        let text = fs::read_to_string(&path).unwrap();
        let config = resolve(Some((&path, &text)), &BTreeMap::new(), &StartArgs::default());
        let config = config.unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(config.listeners.keys().collect::<Vec<_>>(), ["CLIENTS"], "no other listener");
        assert!(config.security.authorization.is_some_and(|authorization| authorization.enforce));
        assert_eq!(config.security.links.mode, LinksMode::Require);
        assert_eq!(config.security.first_users, Some(args.dir.join(node).join(USERS)));
        for entry in fs::read_dir(args.dir.join(node)).unwrap() {
            let text = fs::read_to_string(entry.unwrap().path()).unwrap();
            assert!(!text.contains(&password) && !text.contains("ca.key"), "{text}");
        }
    }
    assert!(peer_configs(&files(&args, "node-1")).is_ok());
    let pem = fs::read(args.dir.join("node-1/node.pem")).unwrap();
    let certificate = CertificateDer::from_pem_slice(&pem).unwrap();
    for (host, should_match) in
        [("a.example", true), ("a.internal", true), ("127.0.0.1", true), ("b.internal", false)]
    {
        assert_eq!(is_for_host(&certificate, host), should_match, "{host}");
    }
}

#[test]
fn adds_nodes_to_an_existing_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let first = args(directory.path(), &[]);
    execute(&first).unwrap();
    let again = execute(&first).unwrap_err();
    assert!(again.ends_with("already contains a cluster: use --node to add a node"), "{again}");
    let same = execute(&args(directory.path(), &["1=localhost:9093,localhost:5001"])).unwrap_err();
    assert!(
        same.contains("node 1 already has a node file") && same.ends_with("which is not overwritten"),
        "{same}"
    );

    let second = args(directory.path(), &["2=localhost:9094,localhost:5002"]);
    let text = execute(&second).unwrap().text;
    assert!(text.contains("cluster add 2 --command-config"), "{text}");
    let read = |name: &str| fs::read_to_string(second.dir.join(name)).unwrap();
    assert_eq!(nodes::parse_peers(&read("node-2/node.toml")).unwrap().len(), 2);
    assert_eq!(read("ca.pem"), read("node-2/ca.pem"));
    assert_eq!(read("users"), read("node-2/users"));
}

#[test]
fn single_node_file_is_next_to_admin_properties() {
    let directory = tempfile::tempdir().unwrap();
    let args = args(directory.path(), &[]);
    let output = execute(&args).unwrap().text;
    assert!(
        output.contains("secured/node.toml\n") && output.contains("secured/admin.properties\n"),
        "{output}"
    );
    let path = args.dir.join(NODE_FILE).display().to_string();
    let text = fs::read_to_string(&path).unwrap();
    let config = resolve(Some((&path, &text)), &BTreeMap::new(), &StartArgs::default()).unwrap();
    let listener = &config.listeners["CLIENTS"];
    assert_eq!((&*listener.bind.host, &*listener.advertise.host), ("0.0.0.0", "kafka.example"));
    assert_eq!(config.raft.unwrap().advertise.port, 5_001);
    let client_properties = fs::read_to_string(args.dir.join("admin.properties")).unwrap();
    assert!(client_properties.contains("\nbootstrap.servers=kafka.example:9093\n"), "{client_properties}");

    let add_node_args =
        InitArgs { node: vec![NodeName::Id(2)], host: vec!["two.example".to_owned()], ..args };
    execute(&add_node_args).unwrap();
    let text = fs::read_to_string(add_node_args.dir.join("node-2").join(NODE_FILE)).unwrap();
    assert!(text.contains("raft = \"two.example:5002\""), "{text}");
}

#[test]
fn unusable_input_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let duplicate_id_error = execute(&args(directory.path(), &["1=a:1,a:2", "1=b:1,b:2"])).unwrap_err();
    assert_eq!(duplicate_id_error, "two nodes have the id 1");
    let invalid_host_error = execute(&args(directory.path(), &["1=no!de:1,a:2"])).unwrap_err();
    assert!(
        invalid_host_error.contains("'no!de' is neither a host name nor an IP address"),
        "{invalid_host_error}"
    );

    let init_args = args(directory.path(), &[]);
    fs::create_dir(&init_args.dir).unwrap();
    fs::write(init_args.dir.join("thesis.txt"), "mine").unwrap();
    let error = execute(&init_args).unwrap_err();
    assert!(error.contains("is not empty") && error.contains("specify a new directory"), "{error}");
    fs::remove_file(init_args.dir.join("thesis.txt")).unwrap();
    execute(&init_args).unwrap();

    let found = || directory::read_directory(&init_args.dir).unwrap();
    let add_node_args = args(directory.path(), &["2=a:1,a:2"]);
    let in_twenty_years = now_s() + 20 * 365 * 24 * 60 * 60;
    let expired = plan(&add_node_args, found(), in_twenty_years).err().unwrap();
    assert!(expired.contains("secured/ca.pem has expired"), "{expired}");
    let other = CertificateAuthority::new("Other CA", 1).unwrap();
    let wrong = ExistingCluster { ca_key: other.key_pem(), ..found().unwrap() };
    let wrong = plan(&add_node_args, Some(wrong), now_s()).err().unwrap();
    assert!(
        wrong.contains("secured/ca.key: ") && wrong.contains("does not match the CA certificate"),
        "{wrong}"
    );
}

#[test]
fn each_node_of_a_host_gets_a_free_port_for_the_registry() {
    let directory = tempfile::tempdir().unwrap();
    let with_port = |port| InitArgs {
        registry: Some(port),
        ..args(directory.path(), &["1=a:9093,a:5001", "2=a:9094,a:5002"])
    };
    assert!(execute(&with_port(9092)).is_err_and(|error| error.contains("node 2 would get the port 9093")));
    execute(&with_port(8081)).unwrap();
    let text = fs::read_to_string(with_port(0).dir.join("admin.properties")).unwrap();
    assert!(
        text.ends_with("\nschema.registry.url=https://a:8081,https://a:8082\n")
            && ClientSecurity::from_properties(&text).is_ok()
    );
}
