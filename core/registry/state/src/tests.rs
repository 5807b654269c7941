//! A registry on a log in memory, for tests that are written as scripts of requests.

mod access;
mod api;
mod stored;

use chronik_wal_format::compress::DecompressCaps;
use chronik_wal_format::records::Records;
use serde_json::{Value, json};

use crate::api::{Cluster, Request, plan};
use crate::{Permissions, State, Unrestricted};

struct Registry {
    state: State,
    /// The key and value at each offset.
    log: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    cluster: Cluster,
    permissions: Box<dyn Permissions>,
}

/// Expands the short form of a body: `<a b?>` is an Avro record with the field a, and the field b with a default.
fn expand(body: &str) -> String {
    let Some((fields, rest)) = body.strip_prefix('<').and_then(|body| body.split_once('>')) else {
        return body.to_owned();
    };
    let field = |name: &str| match name.strip_suffix('?') {
        Some(name) => json!({ "name": name, "type": "int", "default": 0 }),
        None => json!({ "name": name, "type": "int" }),
    };
    let schema = json!({ "type": "record", "name": "R", "fields": Vec::from_iter(fields.split_whitespace().map(field)) });
    format!(r#"{{"schema":{}{rest}}}"#, Value::from(schema.to_string()))
}

/// Objects may have more fields than expected.
fn is_like(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(name, value)| is_like(&found[name], value))
        }
        (Value::Array(found), Value::Array(items)) => {
            found.len() == items.len() && found.iter().zip(items).all(|(found, item)| is_like(found, item))
        }
        _ => found == expected,
    }
}

impl Registry {
    fn new() -> Self {
        Self {
            state: State::default(),
            log: Vec::new(),
            cluster: Cluster::new("one".into(), 0),
            permissions: Box::new(Unrestricted),
        }
    }

    fn append(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.state.apply(self.log.len() as i64, key, value);
        self.log.push((key.into(), value.map(Vec::from)));
    }

    /// Rebuilds the state from what is left once compaction has also removed the tombstones.
    fn compact_and_restart(&mut self) -> &mut Self {
        self.state = State::default();
        for (offset, (key, value)) in self.log.iter().enumerate() {
            if value.is_some() && self.log[offset + 1..].iter().all(|(later, _)| later != key) {
                self.state.apply(offset as i64, key, value.as_deref());
            }
        }
        self.state.skip_to(self.log.len() as i64);
        self
    }

    fn send(&mut self, method: &str, target: &str, body: &[u8]) -> Result<Value, crate::ApiError> {
        let plan =
            plan(&self.state, &Request::new(method, target, body)?, &*self.permissions, &self.cluster)?;
        if let Some(change) = plan.change {
            for record in Records::open(&change.batch, &DecompressCaps::default()).unwrap().iter().flatten() {
                assert_eq!(record.offset.0, self.state.offset());
                self.append(record.key.unwrap(), record.value);
            }
        }
        Ok(serde_json::from_str(&plan.body).unwrap_or(plan.body.into()))
    }

    /// Runs lines of the form `METHOD TARGET BODY => JSON` or `… => !CODE TEXT`. Without `=>`, a request must succeed.
    #[track_caller]
    fn run(&mut self, script: &str) -> &mut Self {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (request, expected) = line.split_once(" => ").unwrap_or((line, ""));
            let mut words = request.splitn(3, ' ');
            let [method, target, body] = [(); 3].map(|()| words.next().unwrap_or_default());
            let result = self.send(method, target, expand(body).as_bytes());
            let (code, text) = expected.split_once(' ').unwrap_or((expected, ""));
            let is_expected = match &result {
                Ok(found) => serde_json::from_str(expected)
                    .map_or(expected.is_empty(), |expected| is_like(found, &expected)),
                Err(error) => code == format!("!{}", error.code as u16) && error.message.contains(text),
            };
            assert!(is_expected, "{line:.300}\n{result:?}");
        }
        self
    }
}
