//! The Java client authenticates to three nodes with OAuth bearer tokens signed by a provider, and with
//! delegation tokens. Our own commands also accept a delegation token.

use chronik_tests::broker::bench_binary;
use chronik_tests::program::{java, run};
use chronik_tests::secured::{CLIENT_SETUPS, Listener, Options, SecuredCluster, command_as};
use chronik_tests::web::Browser;
use chronik_tests::{lock, paths, toolchain::Toolchain};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn tokens_authenticate_clients_and_are_never_logged() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let provider = paths::scratch("token-provider");
    run("provider", java().arg("provider").arg(provider.path()));
    let options =
        Options { token_directory: Some(provider.path().to_owned()), ..Options::nodes(3).log("debug") };
    std::fs::write(provider.path().join("secret"), "known to all nodes, and to nobody else\n").unwrap();
    let cluster = SecuredCluster::start("secured-tokens", &options);
    for user in ["alice", "bob", "eve"] {
        cluster.add_user(user, user);
    }
    cluster.run_ok("acl add --allow-principal User:alice --operation Describe --topic hers");
    cluster.run_ok("topic create hers --partitions 1");

    let mut command = java();
    command.args(["tokens", &cluster.bootstrap(Listener::SaslSsl)]);
    command.arg(cluster.admin_properties()).arg(provider.path());
    let text = run("tokens", CLIENT_SETUPS[0].configure(&mut command, &cluster, ("nobody", "nothing"), None));

    let jaas_config = text.lines().find(|line| line.starts_with("sasl.jaas.config=")).unwrap();
    let list_topics_with = |jaas_config: &str| {
        let (file, rest) = (
            provider.path().join("worker.properties"),
            std::fs::read_to_string(cluster.admin_properties()).unwrap(),
        );
        std::fs::write(&file, format!("{rest}\n{jaas_config}\n")).unwrap();
        let output = command_as(&file, &["topic", "list"]).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let (bad, good) = (
        list_topics_with(&jaas_config.replace("password=\"", "password=\"x")),
        list_topics_with(jaas_config),
    );
    assert!(good.0 && good.1.contains("hers"), "{good:?}");
    assert!(!bad.0 && bad.1.contains("its HMAC is wrong"), "{bad:?}");
    let mut bench = std::process::Command::new(bench_binary());
    bench.arg("--command-config").arg(provider.path().join("worker.properties"));
    run("chronik-bench", bench.args("--client native -m metadata -t hers -c 1 -w 0 -n 5".split(' ')));

    let logs: String = cluster.ids().into_iter().map(|id| cluster.log(id)).collect();
    assert!(
        logs.contains("its issuer (iss) is not the configured one")
            && logs.contains("delegation token created")
    );
    let delegation_secret = text.lines().find_map(|line| line.strip_prefix("secret ")).unwrap();
    let bearer_token = std::fs::read_to_string(provider.path().join("theirs")).unwrap();
    assert!(
        !logs.contains(delegation_secret) && !logs.contains(&bearer_token) && !logs.contains("nobody else")
    );
}

#[test]
fn a_token_of_100_kb_is_accepted_and_a_subject_is_logged_as_text() {
    let _machine = lock::machine_shared();
    let provider = paths::scratch("long-token-provider");
    let write = |name: &str, text: &str| {
        let path = provider.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let key = EncodingKey::from_ec_der(&pair.serialize_der());
    let mut jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
    jwk.common.key_id = Some("k".to_owned());
    write("keys.json", &json!({ "keys": [jwk] }).to_string());
    write("secret", "a secret that only the nodes of this test share\n");
    let options =
        Options { token_directory: Some(provider.path().to_owned()), consoles: true, ..Options::nodes(1) };
    let cluster = SecuredCluster::start("long-token", &options);

    let list_as = |subject: &str, groups: Value| {
        let now_s = chronik_tests::records::now_ms() / 1_000;
        let claims = json!({
            "iss": "ours", "aud": "kafka", "sub": subject, "iat": now_s, "exp": now_s + 3_600,
            "groups": groups
        });
        let mut header = Header::new(Algorithm::ES256);
        header.kid = Some("k".to_owned());
        let token = write("token", &jsonwebtoken::encode(&header, &claims, &key).unwrap());
        let properties = format!(
            "{}\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file://{}\n\
             sasl.jaas.config=\
             org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;\n",
            std::fs::read_to_string(cluster.admin_properties()).unwrap(),
            token.display()
        );
        let output =
            command_as(&write("bearer.properties", &properties), &["topic", "list"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    list_as("alice", json!("g".repeat(77_000)));
    let (browser, token) = (
        Browser::from_log(|| cluster.log(1)),
        std::fs::read_to_string(provider.path().join("token")).unwrap(),
    );
    browser.post("/login", &[("bearer", &token.replace('.', ".x"))]).expect(403, "is not valid");
    browser.log_in_with(&[("bearer", &token)]).get("/topics").expect(200, "User:alice");
    // `topic list` also requests the quorum's state, which is denied and logged.
    list_as("eve\u{202e}", Value::Null);
    let log = cluster.log(1);
    assert!(log.contains(r"User:eve\u{202e}") && !log.contains('\u{202e}'), "{log}");
}
