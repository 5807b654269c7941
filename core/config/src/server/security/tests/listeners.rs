//! Tests of which listeners a node creates, and which of them the peer list refers to.

use super::*;

const PEERS: &str = "[[peers]]\nid = 1\nkafka = \"host1:9093\"\nraft = \"host1:5001\"\n";
const TLS: &str = "[tls]\ncertificate = \"c.pem\"\nkey = \"c.key\"\n";

/// Returns each listener with its advertised address.
fn advertised(text: &str) -> Vec<String> {
    let config = from_file(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    let each = config.listeners.iter();
    each.map(|(name, listener)| format!("{name} {}:{}", listener.advertise.host, listener.advertise.port))
        .collect()
}

#[test]
fn plaintext_listener_must_be_explicit_when_secured_listeners_exist() {
    let plain = "[listeners.X]\nbind = \"127.0.0.1:9093\"\n";
    let secured = format!("{TLS}{plain}security_protocol = \"SSL\"\n");
    assert_eq!(advertised(plain), ["PLAINTEXT 127.0.0.1:9092", "X 127.0.0.1:9093"]);
    assert_eq!(advertised(&secured), ["X 127.0.0.1:9093"]);
    let both = ["PLAINTEXT 127.0.0.1:9092", "X 127.0.0.1:9093"];
    assert_eq!(advertised(&format!("{secured}[bind]\nkafka = \"127.0.0.1:9092\"")), both);

    let read = |env_variables: &[(&str, &str)], flags: StartArgs| {
        let config = resolve(Some(("node.toml", &secured)), &variables(env_variables), &flags).unwrap();
        config.listeners.into_keys().collect::<Vec<_>>()
    };
    assert_eq!(read(&[("CHRONIK_KAFKA", "127.0.0.1:9092")], StartArgs::default()), ["PLAINTEXT", "X"]);
    let flags = StartArgs { kafka: Some("127.0.0.1:9092".into()), ..StartArgs::default() };
    assert_eq!(read(&[], flags.clone()), ["PLAINTEXT", "X"]);
    assert_eq!(
        read(&[("CHRONIK_KAFKA", "127.0.0.1:9092")], StartArgs { kafka: Some("".into()), ..flags }),
        ["X"]
    );
    // The variables as a container image sets them.
    let image_variables = [("CHRONIK_KAFKA", ""), ("CHRONIK_ADVERTISE", "localhost:9092")];
    assert_eq!(read(&image_variables, StartArgs::default()), ["X"]);
    assert_eq!(advertised("[bind]\nkafka = \"\"\n[listeners.X]\nbind = \"h:1\""), ["X h:1"]);
}

#[test]
fn own_peer_address_must_match_a_listener() {
    let raft = "bind.raft = \"127.0.0.1:5001\"\n";
    let listener = |name: &str, extra_lines: &str| {
        format!("[listeners.{name}]\n{extra_lines}\nsecurity_protocol = \"SSL\"\n")
    };
    let node = |listeners: &[String]| format!("{raft}{TLS}{}{PEERS}", listeners.concat());
    for (listeners, expected) in [
        // The listener has no advertised address, so it takes the one from the peer list, even with a
        // different port.
        (vec![listener("X", "bind = \"0.0.0.0:9093\"")], vec!["X host1:9093"]),
        (vec![listener("X", "bind = \"0.0.0.0:19093\"")], vec!["X host1:9093"]),
        // One of the two listeners binds the listed port.
        (
            vec![listener("X", "bind = \"10.0.0.1:9094\""), listener("Y", "bind = \"0.0.0.0:9093\"")],
            vec!["X 10.0.0.1:9094", "Y host1:9093"],
        ),
        // One listener advertises the listed address.
        (
            vec![
                listener("X", "bind = \"10.0.0.1:9093\""),
                listener("Y", "bind = \"0.0.0.0:1\"\nadvertise = \"host1:9093\""),
            ],
            vec!["X 10.0.0.1:9093", "Y host1:9093"],
        ),
        // A plaintext listener still exists, but the peer list already refers to the secured one.
        (
            vec!["[bind]\nkafka = \"127.0.0.1:9092\"\n".to_owned(), listener("X", "bind = \"0.0.0.0:9093\"")],
            vec!["PLAINTEXT 127.0.0.1:9092", "X host1:9093"],
        ),
        // The peer list still refers to the plaintext listener, with a different port.
        (
            vec![
                "[bind]\nkafka = \"0.0.0.0:9092\"\n".to_owned(),
                listener("X", "bind = \"0.0.0.0:9094\"\nadvertise = \"host1:9094\""),
            ],
            vec!["PLAINTEXT host1:9093", "X host1:9094"],
        ),
    ] {
        let text =
            node(&listeners).replace(raft, "").replace("[bind]\n", "[bind]\nraft = \"127.0.0.1:5001\"\n");
        let text = if text.contains("raft = \"127.0.0.1:5001\"") { text } else { format!("{raft}{text}") };
        assert_eq!(advertised(&text), expected, "{text}");
    }
    let wrong = node(&[listener("X", "bind = \"0.0.0.0:9094\"\nadvertise = \"host1:9094\"")]);
    let error = from_file(&wrong).unwrap_err().to_string();
    assert!(
        error.ends_with(
            "peers.1.kafka = host1:9093 matches none of this node's listeners (X at host1:9094): use the \
             address of one of them"
        ),
        "{error}"
    );
}

#[test]
fn parses_a_listener_from_a_flag_or_variable() {
    let item = "X=127.0.0.1:9093,host:9093,security_protocol=SASL_SSL,sasl_mechanisms=SCRAM-SHA-512+SCRAM-SHA-256,\
                certificate=c.pem,key=c.key,trusted=t.pem,ssl_client_auth=requested,ssl_principal_mapping_rules=RULE:^CN=(.+),O=x$/$1/,DEFAULT";
    let flags = StartArgs { listener: vec![item.into()], ..StartArgs::default() };
    let by_flag = resolve(None, &BTreeMap::new(), &flags).unwrap();
    let x = &by_flag.security.listeners["X"];
    assert_eq!(x.mechanisms, [Mechanism::ScramSha512, Mechanism::ScramSha256]);
    assert_eq!(x.mapping, "RULE:^CN=(.+),O=x$/$1/,DEFAULT");
    let tls = x.tls.as_ref().unwrap();
    assert_eq!((&tls.files.key, tls.client_auth), (&PathBuf::from("c.key"), ClientAuth::Requested));
    assert_eq!(by_flag.listeners["X"].advertise, Endpoint { host: "host".into(), port: 9093 });

    let two =
        format!("Y=127.0.0.1:9094,trusted=t.pem,security_protocol=SSL,certificate=c.pem,key=c.key; {item}");
    let by_variable =
        resolve(None, &variables(&[("CHRONIK_LISTENERS", &two)]), &StartArgs::default()).unwrap();
    assert_eq!(by_variable.security.listeners["X"], *x);
    assert_eq!(by_variable.listeners["Y"].advertise.port, 9094);

    for (item, problem) in [
        ("X", "'X' is not of the form NAME=BIND[,ADVERTISE][,KEY=VALUE...]"),
        (
            "X=h:1,sasl_mechanisms=PLAIN,OAUTHBEARER",
            "'OAUTHBEARER' has no key: write KEY=VALUE, and join the elements of a list with '+', as in \
             sasl_mechanisms=ONE+TWO",
        ),
        (
            "X=h:1,security_protocl=SSL",
            "unknown key listeners.X.security_protocl; did you mean listeners.X.security_protocol?",
        ),
    ] {
        let flags = StartArgs { listener: vec![item.into()], ..StartArgs::default() };
        let error = resolve(None, &BTreeMap::new(), &flags).unwrap_err().to_string();
        assert_eq!(error, format!("--listener {item}: {problem}"));
    }
}
