//! Tests of the validation and matching of client metrics subscriptions.

use super::*;

fn subscriptions(all: &[&[(&str, &str)]]) -> Subscriptions {
    let configs = |pairs: &[(&str, &str)]| {
        Arc::new(
            pairs.iter().map(|(name, value)| ((*name).to_owned(), check(name, value).unwrap())).collect(),
        )
    };
    let named = all.iter().enumerate().map(|(number, pairs)| (number.to_string(), configs(pairs)));
    Subscriptions::default().with_configs(&Arc::new(named.collect()))
}

fn client(id: &str, software: &str) -> ClientProperties {
    ["AAAAAAAAAAAAAAAAAAAAAg", id, software, "1.2", "127.0.0.1", "5000"].map(str::to_owned)
}

#[test]
fn a_client_gets_the_metrics_of_all_matching_subscriptions_at_the_shortest_interval() {
    let all = subscriptions(&[
        &[("metrics", "a.b., c"), ("interval.ms", "3600000")],
        &[("metrics", "a.,d"), ("interval.ms", "500"), ("match", r"client_id = app-\w+|café")],
        &[("metrics", "x,*"), ("interval.ms", "900"), ("match", "client_id=app.*,client_software_name=java")],
    ]);
    for (id, software, metrics, interval_ms) in [
        ("other", "java", &["a.b.", "c"][..], 300_000),
        ("my-app-1", "java", &["a.b.", "c"], 300_000),
        ("app-1!", "go", &["a.b.", "c"], 300_000),
        ("app-1", "go", &["a.", "c", "d"], 500),
        ("café", "go", &["a.", "c", "d"], 500),
        ("app-1", "java", &["*"], 500),
    ] {
        let selection = all.select(&client(id, software));
        assert_eq!(
            (&selection.requested().collect::<Vec<_>>()[..], selection.interval_ms),
            (metrics, interval_ms)
        );
    }
    let partial_selection = all.select(&client("app-1", "go"));
    assert_eq!(
        ["a.", "a.z", "cc", "a", "b", "e", ""].map(|name| partial_selection.includes(name)),
        [true, true, true, false, false, false, false]
    );
    assert!(all.select(&client("app-1", "java")).includes("anything"));
    assert!(Subscriptions::default().select(&client("", "")).is_empty());
}

#[test]
fn invalid_values_get_kafkas_error_codes_and_a_reason() {
    use ResponseError::{InvalidConfig, InvalidRequest};
    for (name, value, code, reason) in [
        ("metric", "a", InvalidRequest, "did you mean metrics?"),
        ("interval.ms", "99", InvalidRequest, "between 100 and 3600000"),
        ("interval.ms", "3600001", InvalidRequest, "between 100 and 3600000"),
        ("interval.ms", "-1", InvalidRequest, "between 100 and 3600000"),
        ("interval.ms", "soon", InvalidConfig, "Not a number"),
        ("match", "client_id", InvalidConfig, "PROPERTY=PATTERN"),
        ("match", "client_id=", InvalidConfig, "PROPERTY=PATTERN"),
        ("match", "user=a", InvalidConfig, "one of client_instance_id"),
        ("match", "client_id=a,client_id=b", InvalidConfig, "join the two"),
        ("match", "client_id=a)|(b", InvalidConfig, "unopened group"),
        ("match", "client_id=((a{100}){100}){100}", InvalidConfig, "size limit"),
        ("metrics", &"a".repeat(VALUE_BYTES_MAX + 1), InvalidConfig, "longer than 8192"),
    ] {
        let error = check(name, value).unwrap_err();
        assert!(error.code == code && error.message.contains(reason), "{name}: {error:?}");
    }
}
